//! Lists the files in `dist/` with their content, as an array for `include!`.

use std::fmt::Write;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=dist");
    let mut names = fs::read_dir("dist")?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<std::io::Result<Vec<_>>>()?;
    names.sort();
    let mut list = String::new();
    // File managers and editors leave hidden files, such as `.DS_Store`.
    let is_asset = |name: &&str| *name != "index.html" && !name.starts_with('.');
    for name in names.iter().filter_map(|name| name.to_str()).filter(is_asset) {
        writeln!(
            list,
            r#"("{name}", include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/dist/{name}"))),"#
        )?;
    }
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("files.rs"), format!("&[{list}]"))?)
}
