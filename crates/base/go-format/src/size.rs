//! Sizes in SI units with two digits, as go-humanize writes them: `20 kB`, `2.1 GB`.

const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/// Writes a number of bytes.
pub fn format(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let (mut scale, mut unit) = (1_u64, 0);
    while bytes / scale >= 1000 {
        scale *= 1000;
        unit += 1;
    }
    // In tenths, rounded half up.
    let tenths = (u128::from(bytes) * 10 + u128::from(scale) / 2) / u128::from(scale);
    if tenths < 100 {
        format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
    } else {
        // Like a %.0f of the tenths: half to even.
        let whole = tenths / 10;
        let up = tenths % 10 > 5 || (tenths % 10 == 5 && whole % 2 == 1);
        format!("{} {}", whole + u128::from(up), UNITS[unit])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_two_digits() {
        let cases = [
            (0, "0 B"),
            (9, "9 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (16_384, "16 kB"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (2_105_344, "2.1 MB"),
            (82_854_982, "83 MB"),
            (1_540_000_000, "1.5 GB"),
            (2_147_483_648, "2.1 GB"),
            (9_960, "10 kB"),
            (10_500, "10 kB"),
            (11_500, "12 kB"),
            (u64::MAX, "18 EB"),
        ];
        for (bytes, text) in cases {
            assert_eq!(format(bytes), text, "{bytes}");
        }
    }
}
