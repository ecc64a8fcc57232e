//! Suggestions for mistyped names.

/// How many letters a suggestion may differ in; cobra's rule.
const DISTANCE_MAX: usize = 2;

/// The names that are nearly `word`, or begin with it.
pub(crate) fn closest<'a>(
    word: &str,
    names: impl Iterator<Item = &'a str>,
) -> impl Iterator<Item = &'a str> {
    let word = word.to_lowercase();
    names.filter(move |name| {
        let distance = strsim::levenshtein(&name.to_lowercase(), &word);
        name.starts_with(&word) || distance <= DISTANCE_MAX && distance < name.chars().count()
    })
}

/// The end of an error text with these suggestions; empty without any.
pub(crate) fn did_you_mean(close: &[impl AsRef<str>]) -> String {
    if close.is_empty() {
        return String::new();
    }
    let lines = close.iter().map(|name| format!("\t{}\n", name.as_ref()));
    format!("\n\nDid you mean this?\n{}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_other_letters_is_not_close() {
        let close = |word| closest(word, ["rev", "prefix", "hex"].into_iter()).collect::<Vec<_>>();
        assert_eq!(close("rve"), ["rev"]);
        assert_eq!(close("PREEFX"), ["prefix"]);
        assert_eq!(close("pre"), ["rev", "prefix"]);
        assert_eq!(close("xyz"), [""; 0]);
    }
}
