//! Dependencies between shipped crates point down the layers, which are the entries of `crates/`.

use std::collections::BTreeMap;

use crate::tree::{LAYERS, crate_name};
use crate::{Finding, Tree};

/// Crates outside the layers, and dependencies on a higher layer or on a test tool. Those of tests
/// do not count.
pub fn upward_dependencies(tree: &Tree) -> Vec<Finding> {
    let manifests = tree.texts.iter().filter_map(|file| {
        let name = crate_name(file.path.strip_suffix("/Cargo.toml")?)?;
        Some((name, (LAYERS.iter().position(|layer| file.path.starts_with(layer)), file)))
    });
    let crates: BTreeMap<_, _> = manifests.collect();
    let mut findings = Vec::new();
    for (layer, file) in crates.values().filter(|(_, file)| file.path.starts_with("crates/")) {
        let mut report =
            |line, advice| findings.push(Finding { path: file.path.clone(), line, advice });
        if layer.is_none() {
            report(1, "move the crate into the folder of a layer".to_owned());
        }
        let mut is_shipped = false;
        for (line, text) in (1..).zip(file.text.lines()) {
            if text.starts_with('[') {
                is_shipped = text.contains("dependencies") && !text.contains("dev-");
            }
            let name = match text.split([' ', '.']).next() {
                Some("retcd") => Some("embed"),
                package => package.and_then(|package| package.strip_prefix("retcd-")),
            };
            if let Some(name) = name.filter(|_| is_shipped)
                && crates.get(name).is_some_and(|(other, _)| other < layer)
            {
                report(line, format!("`{name}` is above this crate: move the shared part down"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dependencies_that_point_up_are_found() {
        for (manifest, count) in [
            ("[dependencies]\nretcd-api.workspace = true\nretcd-b = { workspace = true }", 0),
            ("[dev-dependencies]\nretcd-c.workspace = true", 0),
            ("[dependencies]\nretcd-c.workspace = true\nretcd = { workspace = true }", 2),
            ("[target.'cfg(unix)'.dependencies]\nretcd-tool.workspace = true", 1),
        ] {
            let tree = Tree::of(&[
                ("crates/api/Cargo.toml", ""),
                ("crates/core/a/Cargo.toml", manifest),
                ("crates/core/b/Cargo.toml", ""),
                ("crates/embed/Cargo.toml", ""),
                ("crates/member/c/Cargo.toml", ""),
                ("testing/tool/Cargo.toml", "[dependencies]\nretcd-c.workspace = true"),
            ]);
            assert_eq!(upward_dependencies(&tree).len(), count, "{manifest}");
        }
        assert_eq!(upward_dependencies(&Tree::of(&[("crates/d/Cargo.toml", "")])).len(), 1);
    }
}
