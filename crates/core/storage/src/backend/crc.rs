//! CRC-32C of entries, most of which are short.
//!
//! JUSTIFICATION: the `crc32c` crate aligns its input byte by byte and prepares three streams,
//! which takes longer than the CRC of a short record: a tenth of the CPU time of a restore of small
//! keys. Calling a function that uses SSE 4.2 is unsafe.
#![allow(unsafe_code, reason = "a call after the detection of a CPU feature")]

/// The CRC of bytes with the CRC `before`, followed by `bytes`.
#[inline]
pub(super) fn append(before: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() < THREE_STREAMS_BYTES_MIN && is_x86_feature_detected!("sse4.2") {
        // SAFETY: the CPU has the only feature that the function enables.
        return unsafe { append_short(before, bytes) };
    }
    crc32c::crc32c_append(before, bytes)
}

/// From this length on, the crate is faster.
#[cfg(target_arch = "x86_64")]
const THREE_STREAMS_BYTES_MIN: usize = 1024;

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn append_short(before: u32, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};
    let (words, rest) = bytes.as_chunks();
    let mut wide = u64::from(!before);
    for word in words {
        wide = _mm_crc32_u64(wide, u64::from_le_bytes(*word));
    }
    #[expect(clippy::cast_possible_truncation, reason = "the upper half is zero")]
    let mut crc = wide as u32;
    for byte in rest {
        crc = _mm_crc32_u8(crc, *byte);
    }
    !crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_and_alignment_has_the_crc_of_the_crate() {
        let bytes: Vec<u8> = (0..=250).cycle().take(1200).collect();
        for (start, before) in (0..8).zip([0, u32::MAX, 0x1234_5678].into_iter().cycle()) {
            for end in start..bytes.len() {
                let part = &bytes[start..end];
                assert_eq!(append(before, part), crc32c::crc32c_append(before, part));
            }
        }
    }
}
