//! Numbers for people.

/// A size as the API has it, in SI units with two digits: `20 kB`, `2.1 GB`.
pub fn size(bytes: i64) -> String {
    retcd_go_format::size::format(u64::try_from(bytes).unwrap_or(0))
}

/// How much of a file is not in use, in whole percent rounded up.
pub fn percent_not_in_use(size: i64, in_use: i64) -> String {
    let used = in_use.saturating_mul(100).checked_div(size).unwrap_or(100);
    format!("{}%", 100 - used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_never_negative() {
        assert_eq!(size(20_480), "20 kB");
        assert_eq!(size(-1), "0 B");
    }

    #[test]
    fn percentages_do_not_divide_by_zero() {
        assert_eq!(percent_not_in_use(20_480, 16_384), "20%");
        assert_eq!(percent_not_in_use(3, 1), "67%");
        assert_eq!(percent_not_in_use(0, 0), "0%");
    }
}
