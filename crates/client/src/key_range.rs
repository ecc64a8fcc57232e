//! Ranges of keys, as requests name them.

/// The `range_end` of all keys that start with `prefix`: its successor of the same length, or `\0` (no end) when
/// there is none.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    retcd_api::prefix_end(prefix).unwrap_or_else(|| vec![0])
}

/// `key` and `range_end` of all keys that start with `prefix`; an empty prefix means every key.
pub fn prefix_range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    if prefix.is_empty() {
        return from_key_range(prefix);
    }
    let end = prefix_end(&prefix);
    (prefix, end)
}

/// `key` and `range_end` of all keys at or after `key`; an empty key means every key.
pub fn from_key_range(key: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let key = if key.is_empty() { vec![0] } else { key };
    (key, vec![0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_skip_bytes_that_cannot_grow() {
        assert_eq!(prefix_end(b"foo"), b"fop");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!(prefix_end(b"\xff\xff"), [0]);
        assert_eq!(prefix_range(vec![]), (vec![0], vec![0]));
        assert_eq!(from_key_range(b"k".to_vec()), (b"k".to_vec(), vec![0]));
    }
}
