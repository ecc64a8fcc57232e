//! The order of keys in kubectl's YAML: numbers by their value, and everything else before letters.

/// Sorts entries by key. [`is_before`] is not transitive for all keys, on which the standard sort may panic.
pub(super) fn sorted<V>(mut entries: Vec<(&String, V)>) -> Vec<(&String, V)> {
    if entries.len() < 2 {
        return entries;
    }
    let mut merged = Vec::with_capacity(entries.len());
    let mut second = sorted(entries.split_off(entries.len() / 2)).into_iter().peekable();
    for entry in sorted(entries) {
        while let Some(earlier) = second.next_if(|other| is_before(other.0, entry.0)) {
            merged.push(earlier);
        }
        merged.push(entry);
    }
    merged.extend(second);
    merged
}

fn is_before(one: &str, other: &str) -> bool {
    let Some(((at, a), b)) = one.char_indices().zip(other.chars()).find(|((_, a), b)| a != b)
    else {
        return one.len() < other.len();
    };
    match (a.is_alphabetic(), b.is_alphabetic()) {
        (true, true) => return a < b,
        (true, false) => return false,
        (false, true) => return true,
        (false, false) => {}
    }
    // A zero is not a leading one if the common beginning ends with a number above 0.
    let mut digits_before = one[..at].bytes().rev().take_while(u8::is_ascii_digit);
    let start = i64::from((a == '0' || b == '0') && digits_before.any(|digit| digit != b'0'));
    let number = |key: &str| {
        let digits = key[at..].bytes().take_while(u8::is_ascii_digit);
        digits.fold((start, 0), |(value, count), digit| {
            (value.wrapping_mul(10).wrapping_add(i64::from(digit - b'0')), count + 1)
        })
    };
    (number(one), a) < (number(other), b)
}
