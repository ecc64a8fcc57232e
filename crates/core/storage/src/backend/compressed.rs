//! Compressed records: an encoded `KeyValue` whose value is a zstd frame.
//!
//! ```text
//! head length: u16 | split: u16 | head | frame | CRC frame
//! ```
//!
//! The head is the record without its value, so the index is built at startup without decompression. `split` is the offset of the value
//! field in the head, so the record is restored byte for byte, as hashes require. The frame has the ID of its [`Dictionary`].
//!
//! The CRC frame has the CRC-32C of the whole record, so hashes need no decompression. It is a
//! skippable zstd frame: older releases do not write it, and ignore it when they decompress.

use std::cell::RefCell;
use std::fmt;
use std::num::NonZeroU32;

use prost::encoding::{encode_varint, encoded_len_varint};
use retcd_state_machine::backend::Item;
use retcd_state_machine::mvcc::KeyValue;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

/// Compressing smaller values saves too little for the CPU time.
const VALUE_BYTES_MIN: usize = 384;
/// The fastest of zstd's regular levels. The dictionary does most of the work.
pub(super) const LEVEL: i32 = 1;
/// A zstd block has at least 4 bytes, and at most 128 KiB of content.
const RATIO_MAX: usize = (128 << 10) / 4;
/// The tag of a `KeyValue`'s value.
const VALUE_TAG: u8 = 5 << 3 | 2;
/// The magic number of a skippable frame and the length of its content, both little-endian.
const CRC_FRAME_HEAD: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 4, 0, 0, 0];

thread_local! {
    static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// A zstd dictionary, trained on the values of a database.
pub(super) struct Dictionary {
    pub(super) id: NonZeroU32,
    pub(super) bytes: Vec<u8>,
    prepared: DDict<'static>,
}

impl Dictionary {
    /// `None` if the bytes are no dictionary.
    pub(super) fn new(bytes: Vec<u8>) -> Option<Self> {
        let id = zstd_safe::get_dict_id_from_dict(&bytes)?;
        Some(Dictionary { id, prepared: DDict::try_create(&bytes)?, bytes })
    }
}

impl fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dictionary").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Compresses with one dictionary.
pub(super) struct Compressor {
    context: CCtx<'static>,
    dictionary: CDict<'static>,
    frame: Vec<u8>,
}

impl Compressor {
    pub(super) fn new(dictionary: &Dictionary) -> Self {
        let dictionary = CDict::create(&dictionary.bytes, LEVEL);
        Compressor { context: CCtx::create(), dictionary, frame: Vec::new() }
    }

    /// Compresses a value to a zstd frame. Returns `None` if that saves less than an eighth.
    pub(super) fn frame(&mut self, value: &[u8]) -> Option<&[u8]> {
        self.frame.clear();
        self.frame.reserve(zstd_safe::compress_bound(value.len()));
        let len =
            self.context.compress_using_cdict(&mut self.frame, value, &self.dictionary).ok()?;
        (len <= value.len() - value.len() / 8).then_some(&self.frame)
    }

    /// Appends the compressed form of a record. Returns false, with `out` unchanged, if the record should be stored uncompressed.
    pub(super) fn compress(&mut self, record: &[u8], out: &mut Vec<u8>) -> bool {
        let Some(Parts { before, value, after }) = Parts::of(record) else { return false };
        let lengths = (u16::try_from(before.len() + after.len()), u16::try_from(before.len()));
        let (Ok(head_len), Ok(split)) = lengths else { return false };
        let Some(frame) = self.frame(value) else { return false };
        for part in [&head_len.to_le_bytes(), &split.to_le_bytes(), before, after, frame] {
            out.extend_from_slice(part);
        }
        append_crc(crc32c::crc32c(record), out);
        true
    }
}

/// Appends the CRC frame to a compressed record.
pub(super) fn append_crc(crc: u32, stored: &mut Vec<u8>) {
    stored.extend_from_slice(&CRC_FRAME_HEAD);
    stored.extend_from_slice(&crc.to_le_bytes());
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

/// Whether a record is too small to be compressed, whatever its content.
pub(super) fn is_small(record: &[u8]) -> bool {
    record.len() < VALUE_BYTES_MIN
}

/// Returns the value of a record if it is a candidate for compression.
pub(super) fn compressible_value(record: &[u8]) -> Option<&[u8]> {
    Parts::of(record).map(|parts| parts.value)
}

/// An encoded record, split around its value field.
struct Parts<'a> {
    before: &'a [u8],
    value: &'a [u8],
    after: &'a [u8],
}

impl<'a> Parts<'a> {
    /// Returns `None` if the value is small or looks random, or if the record could not be restored byte for byte.
    fn of(record: &'a [u8]) -> Option<Self> {
        if is_small(record) {
            return None;
        }
        let kv = KeyValue::decode(record)?;
        let value = kv.value;
        if value.len() < VALUE_BYTES_MIN || looks_random(value) || kv.encoded_len() != record.len()
        {
            return None;
        }
        let start = value.as_ptr().addr() - record.as_ptr().addr();
        let before = &record[..start - field_head_len(value.len())];
        Some(Parts { before, value, after: &record[start + value.len()..] })
    }
}

/// Bytes of the tag and the length in front of a value.
fn field_head_len(value_len: usize) -> usize {
    1 + encoded_len_varint(value_len as u64)
}

/// Guesses whether a value is already encrypted or compressed, by counting the distinct bytes among 96 evenly spaced samples. Random data
/// has 80 ± 3; text and protocol buffers have fewer than 60.
fn looks_random(value: &[u8]) -> bool {
    const SAMPLES: usize = 96;
    let mut seen = [0u64; 4];
    for byte in value.iter().step_by(value.len() / SAMPLES).take(SAMPLES) {
        seen[usize::from(byte / 64)] |= 1 << (byte % 64);
    }
    seen.iter().map(|bits| bits.count_ones()).sum::<u32>() > 68
}

/// A compressed record as it is stored.
pub(super) struct Compressed<'a> {
    /// The record without its value.
    pub(super) head: &'a [u8],
    split: usize,
    frame: &'a [u8],
    value_len: usize,
}

impl<'a> Compressed<'a> {
    pub(super) fn decode(stored: &'a [u8]) -> Option<Self> {
        let (head_len, rest) = stored.split_first_chunk()?;
        let (split, rest) = rest.split_first_chunk()?;
        let (head, frame) = rest.split_at_checked(u16::from_le_bytes(*head_len).into())?;
        let split = Some(usize::from(u16::from_le_bytes(*split))).filter(|at| *at <= head.len())?;
        let value_len = u32::try_from(zstd_safe::get_frame_content_size(frame).ok()??).ok()?;
        let value_len = value_len as usize;
        // Decompression reserves this length before it reads the frame.
        (value_len / RATIO_MAX <= frame.len()).then_some(Compressed {
            head,
            split,
            frame,
            value_len,
        })
    }

    /// The item of a record stream for a stored record.
    pub(super) fn item(key: &'a [u8], stored: &'a [u8]) -> Option<Item<'a>> {
        Some(Item::Compressed { key, head: Compressed::decode(stored)?.head, stored })
    }

    pub(super) fn dictionary_id(&self) -> Option<NonZeroU32> {
        zstd_safe::get_dict_id_from_frame(self.frame)
    }

    /// The CRC-32C of the whole record; `None` if an older release has compressed it.
    pub(super) fn crc(&self) -> Option<u32> {
        // The end of the value's frame could look like a CRC frame, so it is found from the front.
        let rest = self.frame.get(zstd_safe::find_frame_compressed_size(self.frame).ok()?..)?;
        Some(u32::from_le_bytes(rest.strip_prefix(&CRC_FRAME_HEAD)?.try_into().ok()?))
    }

    /// The length of the whole record.
    pub(super) fn record_len(&self) -> usize {
        self.head.len() + field_head_len(self.value_len) + self.value_len
    }

    /// Decompresses the record into `out`, replacing its content. Returns `None` if the frame is damaged or needs another dictionary.
    pub(super) fn decompress(&self, dictionary: &Dictionary, out: &mut Vec<u8>) -> Option<()> {
        let (before, after) = self.head.split_at(self.split);
        out.clear();
        // Spare capacity after the value enables zstd's fast path.
        out.reserve(self.record_len() + 64);
        out.extend_from_slice(before);
        out.push(VALUE_TAG);
        encode_varint(self.value_len as u64, out);
        let mut rest = std::io::Cursor::new(&mut *out);
        rest.set_position(rest.get_ref().len() as u64);
        let len = CONTEXT.with_borrow_mut(|context| {
            context.decompress_using_ddict(&mut rest, self.frame, &dictionary.prepared)
        });
        out.extend_from_slice(after);
        (len == Ok(self.value_len)).then_some(())
    }
}
