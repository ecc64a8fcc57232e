//! Import cycles among the top-level modules of a crate.

use std::collections::{BTreeMap, BTreeSet};

use crate::shipped::shipped;
use crate::tokens::{Kind, Token};
use crate::{Finding, Tree};

/// The imports that are part of a cycle, in the crate whose sources are in `directory`. Tests and comments do not count.
pub fn among_modules(tree: &Tree, directory: &str) -> Vec<Finding> {
    let mut imports = BTreeMap::new();
    for (file, tokens) in shipped(tree) {
        let Some(path) = file.path.strip_prefix(directory) else { continue };
        let module: Vec<_> =
            path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        for (line, target) in imported(&tokens, module.len()) {
            if target != module[0] {
                imports.entry((module[0], target)).or_insert((&file.path, line));
            }
        }
    }
    let reaches = |start, goal| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![start]);
        while let Some(module) = next.pop() {
            let targets = imports.keys().filter(|(from, _)| *from == module).map(|(_, to)| *to);
            next.extend(targets.filter(|target| seen.insert(*target)));
        }
        seen.contains(goal)
    };
    let cyclic = imports.iter().filter(|((from, to), _)| reaches(*to, *from));
    let findings = cyclic.map(|((from, to), (path, line))| Finding {
        path: (*path).clone(),
        line: *line,
        advice: format!("`{from}` imports `{to}`, which depends on it: move the shared part down"),
    });
    findings.collect()
}

/// The first name of each path from the crate's root, in a module that is `depth` levels under the root.
fn imported<'a>(tokens: &[Token<'a>], depth: usize) -> Vec<(usize, &'a str)> {
    let mut names = Vec::new();
    for start in 0..tokens.len() {
        let mut rest = tokens[start..].iter().filter(|token| token.kind != Kind::Symbol(':'));
        let levels = match tokens[start].kind {
            Kind::Name("crate") => 1,
            Kind::Name("super") => depth,
            _ => continue,
        };
        if !rest.by_ref().take(levels).all(|token| token.kind == tokens[start].kind) {
            continue;
        }
        let (mut braces, mut is_first) = (0, true);
        for token in rest {
            match token.kind {
                Kind::Name(name) if is_first => names.push((token.line, name)),
                Kind::Symbol('{') => braces += 1,
                Kind::Symbol('}') => braces -= 1,
                _ => {}
            }
            is_first = braces == 1 && matches!(token.kind, Kind::Symbol('{' | ','));
            if braces <= 0 {
                break;
            }
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_import_of_a_cycle_is_found() {
        for (source, count) in [
            ("use crate::a::A;", 3),
            ("use crate::{x::{Y, Z}, a};", 3),
            ("fn f() { super::super::a::f() }", 3),
            ("use crate::b;", 2),
            ("use super::a; use crate::{c, x::{y, a}}; pub(crate) a: u8 // crate::a", 0),
            ("#[cfg(test)] mod tests { use crate::a; }", 0),
        ] {
            let tree = Tree::of(&[
                ("crates/s/src/a.rs", "use crate::b::B;"),
                ("crates/s/src/b/mod.rs", "use super::c;"),
                ("crates/s/src/c/d.rs", source),
            ]);
            assert_eq!(among_modules(&tree, "crates/s/src/").len(), count, "{source}");
        }
    }
}
