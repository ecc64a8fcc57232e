//! Training of a zstd dictionary with fixed parameters.
//!
//! JUSTIFICATION: the `zstd` crate only wraps the trainer that tries five segment sizes, and
//! compresses all samples twice for each. That takes 100 ms instead of 12, and the values become no
//! smaller.
#![allow(unsafe_code, reason = "a function of zstd without a safe wrapper")]

use zstd::zstd_safe::zstd_sys::{
    ZDICT_fastCover_params_t, ZDICT_isError, ZDICT_params_t, ZDICT_trainFromBuffer_fastCover,
};

use super::compressed::LEVEL;

const PARAMETERS: ZDICT_fastCover_params_t = ZDICT_fastCover_params_t {
    // The dictionary consists of segments of `k` bytes, rated by their substrings of `d` bytes.
    k: 1024,
    d: 8,
    // There are 2^f counters, and every `accel`-th substring is counted.
    f: 18,
    accel: 4,
    // Only the search for parameters reads these.
    steps: 0,
    nbThreads: 0,
    splitPoint: 0.0,
    shrinkDict: 0,
    shrinkDictMaxRegression: 0,
    zParams: ZDICT_params_t { compressionLevel: LEVEL, notificationLevel: 0, dictID: 0 },
};

/// Trains a dictionary of at most `bytes_max` on concatenated samples of these lengths. Returns
/// `None` if there are too few.
pub(super) fn train(samples: &[u8], lengths: &[usize], bytes_max: usize) -> Option<Vec<u8>> {
    assert_eq!(lengths.iter().sum::<usize>(), samples.len(), "the lengths cover the samples");
    let count = u32::try_from(lengths.len()).ok()?;
    let mut dictionary = vec![0_u8; bytes_max];
    // SAFETY: zstd writes at most `bytes_max` bytes. It reads `count` lengths, and as many bytes of
    // samples as their sum, which is asserted above. It keeps no pointer.
    let len = unsafe {
        let len = ZDICT_trainFromBuffer_fastCover(
            dictionary.as_mut_ptr().cast(),
            bytes_max,
            samples.as_ptr().cast(),
            lengths.as_ptr(),
            count,
            PARAMETERS,
        );
        (ZDICT_isError(len) == 0).then_some(len)
    };
    dictionary.truncate(len?);
    Some(dictionary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_samples_gives_a_valid_dictionary_or_none() {
        let sample = |number: usize| format!("{number:04} is a sample. ").repeat(24).into_bytes();
        for count in (0..12).chain([500]) {
            let samples: Vec<_> = (0..count).map(sample).collect();
            let lengths: Vec<_> = samples.iter().map(Vec::len).collect();
            match train(&samples.concat(), &lengths, 64 << 10) {
                Some(bytes) => assert!(super::super::compressed::Dictionary::new(bytes).is_some()),
                None => assert!(count < 12),
            }
        }
    }
}
