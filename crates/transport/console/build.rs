//! Compresses the files in `dist/` and lists them as an array for `include!`. Also hashes the inline script.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};

/// The files from which the page is assembled.
const PAGE_PARTS: [&str; 2] = ["index.html", "inline.js"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=dist");
    // Browsers normalize line ends before they hash a script, and a checkout may have changed them.
    let hash = Sha256::digest(fs::read_to_string("dist/inline.js")?.replace("\r\n", "\n"));
    println!("cargo::rustc-env=INLINE_SCRIPT_SHA256={}", BASE64_STANDARD.encode(hash));

    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut names = fs::read_dir("dist")?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<std::io::Result<Vec<_>>>()?;
    names.sort();
    let mut list = String::new();
    // File managers and editors leave hidden files, such as `.DS_Store`.
    let is_asset = |name: &&str| !PAGE_PARTS.contains(name) && !name.starts_with('.');
    for name in names.iter().filter_map(|name| name.to_str()).filter(is_asset) {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&fs::read(format!("dist/{name}"))?)?;
        fs::write(out.join(format!("{name}.gz")), encoder.finish()?)?;
        writeln!(
            list,
            r#"("{name}",
            include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/dist/{name}")),
            include_bytes!(concat!(env!("OUT_DIR"), "/{name}.gz"))),"#
        )?;
    }
    Ok(fs::write(out.join("files.rs"), format!("&[{list}]"))?)
}
