//! [`Sum`]: joins the CRCs of adjacent parts without reading their bytes.

use std::sync::LazyLock;

/// The CRC-32C of some bytes, and what appending them does to the CRC of the bytes before.
///
/// Appending `n` bytes multiplies a CRC by x^8n, modulo the polynomial. The factor is kept, since `crc32c_combine` computes it
/// in each call, and every compaction joins the sums of all blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sum {
    crc: u32,
    shift: u32,
}

impl Sum {
    pub(crate) fn new(crc: u32, bytes: u64) -> Self {
        Sum { crc, shift: shift(bytes) }
    }

    /// The CRC of bytes with the CRC `before`, followed by these.
    pub(crate) fn append_to(self, before: u32) -> u32 {
        multiply(before, self.shift) ^ self.crc
    }

    pub(crate) fn then(self, next: Sum) -> Sum {
        Sum { crc: next.append_to(self.crc), shift: multiply(self.shift, next.shift) }
    }
}

/// The polynomial of CRC-32C. As in every number here, the highest bit belongs to x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The factor that stands for so many bytes behind a CRC: x^8n.
fn shift(bytes: u64) -> u32 {
    let digits = bytes.to_le_bytes().into_iter().zip(&*SHIFTS).filter(|(digit, _)| *digit > 0);
    digits.map(|(digit, shifts)| shifts[usize::from(digit)]).reduce(multiply).unwrap_or(ONE)
}

const ONE: u32 = 1 << 31;

/// The factor for `digit * 256^place` bytes, by place and digit.
static SHIFTS: LazyLock<[[u32; 256]; 8]> = LazyLock::new(|| {
    let (mut shifts, mut unit) = ([[ONE; 256]; 8], ONE >> 8);
    for place in &mut shifts {
        for digit in 1..256 {
            place[digit] = multiply(place[digit - 1], unit);
        }
        unit = multiply(place[255], unit);
    }
    shifts
});

/// Multiplies two polynomials modulo the CRC's.
fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    for bit in (0..32).rev() {
        // Masks instead of branches, which would be mispredicted half of the time.
        product ^= b & ((a >> bit) & 1).wrapping_neg();
        b = (b >> 1) ^ (POLYNOMIAL & (b & 1).wrapping_neg());
    }
    product
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sums_join_as_their_bytes(parts in vec((vec(any::<u8>(), 0..300), 1..400_usize), 0..5)) {
            let sum = |bytes: &[u8]| Sum::new(crc32c::crc32c(bytes), bytes.len() as u64);
            let parts: Vec<_> = parts.iter().map(|(part, times)| part.repeat(*times)).collect();
            let joined = parts.iter().fold(sum(&[]), |joined, part| joined.then(sum(part)));
            let (bytes, before) = (parts.concat(), crc32c::crc32c(b"key"));
            prop_assert_eq!(joined, sum(&bytes));
            prop_assert_eq!(joined.append_to(before), crc32c::crc32c_append(before, &bytes));
        }
    }
}
