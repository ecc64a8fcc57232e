//! Header fields of responses, packed with HPACK.
//!
//! gRPC's responses have the same two fields each time, so only these enter the client's table: then a response has two
//! bytes of fields, and its trailers one. All others are sent as they are.

use std::mem;

use http::{HeaderMap, StatusCode, header};
use retcd_api::error::RpcError;
use retcd_api::http2::hpack::{INDEXED, KEPT, TABLE_SIZE, push_field, push_text};

use crate::grpc::add_status;

/// Numbers in the table that every client has.
const STATUS: u8 = 8;
const STATUS_200: u8 = INDEXED | STATUS;
const CONTENT_TYPE: u8 = 31;
/// The first number of the client's own table, which its newest entry has.
const NEWEST: u8 = INDEXED + 62;

/// Our entries need no larger table. A client with a smaller one gets none.
const TABLE_BYTES: u32 = 256;
/// What clients have until they say otherwise.
const DEFAULT_TABLE_BYTES: u32 = 4096;

/// A new size of [`TABLE_BYTES`]: 31, and the other 225 in groups of seven bits, the lowest first.
const REDUCED: [u8; 3] = [TABLE_SIZE | 31, 0x80 | 0x61, 1];

const GRPC: &[u8] = b"application/grpc";
const GRPC_STATUS: &[u8] = b"grpc-status";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Table {
    Empty,
    ContentType,
    /// The status OK is the newer entry.
    ContentTypeAndStatus,
    /// The client wants none. `is_announced`: it knows that we use none.
    Unused {
        is_announced: bool,
    },
}

#[derive(Debug)]
pub(super) struct Encoder {
    table: Table,
    /// The next block has to say that the table gets [`TABLE_BYTES`].
    is_reduced: bool,
}

impl Encoder {
    pub(super) fn new() -> Self {
        Encoder { table: Table::Empty, is_reduced: false }
    }

    /// Follows the client's setting.
    pub(super) fn set_table_size(&mut self, bytes: u32) {
        if matches!(self.table, Table::Unused { .. }) {
            return;
        }
        if bytes < TABLE_BYTES {
            self.table = Table::Unused { is_announced: false };
        } else if bytes < DEFAULT_TABLE_BYTES {
            self.is_reduced = true;
        }
    }

    fn begin(&mut self, block: &mut Vec<u8>) {
        if self.table == (Table::Unused { is_announced: false }) {
            // To 0 bytes: it is empty from here on.
            block.push(TABLE_SIZE);
            self.table = Table::Unused { is_announced: true };
        } else if mem::take(&mut self.is_reduced) {
            block.extend_from_slice(&REDUCED);
        }
    }

    /// The fields before the messages of a gRPC response.
    pub(super) fn grpc(&mut self, block: &mut Vec<u8>) {
        self.begin(block);
        block.push(STATUS_200);
        match self.table {
            Table::Empty => {
                self.table = Table::ContentType;
                block.push(KEPT | CONTENT_TYPE);
                push_text(block, GRPC);
            }
            Table::ContentType => block.push(NEWEST),
            Table::ContentTypeAndStatus => block.push(NEWEST + 1),
            Table::Unused { .. } => push_field(block, b"content-type", GRPC),
        }
    }

    /// The trailers of a successful call.
    pub(super) fn ok(&mut self, block: &mut Vec<u8>) {
        self.begin(block);
        match self.table {
            Table::ContentTypeAndStatus => block.push(NEWEST),
            Table::ContentType => {
                self.table = Table::ContentTypeAndStatus;
                block.push(KEPT);
                push_text(block, GRPC_STATUS);
                push_text(block, b"0");
            }
            Table::Empty | Table::Unused { .. } => push_field(block, GRPC_STATUS, b"0"),
        }
    }

    /// The trailers of a call that has failed.
    pub(super) fn error(&mut self, block: &mut Vec<u8>, error: &RpcError) {
        let mut fields = HeaderMap::with_capacity(2);
        add_status(&mut fields, Some(error));
        self.fields(block, &fields);
    }

    pub(super) fn status(&mut self, block: &mut Vec<u8>, status: StatusCode) {
        self.begin(block);
        if status == StatusCode::OK {
            block.push(STATUS_200);
        } else {
            // By the number of its name.
            block.push(STATUS);
            push_text(block, status.as_str().as_bytes());
        }
    }

    pub(super) fn fields(&mut self, block: &mut Vec<u8>, fields: &HeaderMap) {
        self.begin(block);
        for (name, value) in fields {
            // These speak of the connection, which HTTP/2 does in other ways.
            if ![header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE].contains(name) {
                push_field(block, name.as_str().as_bytes(), value.as_bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use retcd_api::error::Code;
    use retcd_api::http2::hpack::{Decoder, Fields};

    #[test]
    fn clients_read_what_was_written() {
        let error = RpcError::other(Code::Internal, "x".repeat(20_000));
        for (small_table, bytes) in [(None, 0), (Some(0), 0), (Some(2), 0), (Some(1), 1024)] {
            let (mut encoder, mut decoder) = (Encoder::new(), Decoder::new());
            let mut lengths = Vec::new();
            for round in 0..4 {
                if small_table == Some(round) {
                    encoder.set_table_size(bytes);
                }
                let mut is_first = small_table == Some(round);
                let mut read = |write: &dyn Fn(&mut Encoder, &mut Vec<u8>)| {
                    let mut block = Vec::new();
                    write(&mut encoder, &mut block);
                    lengths.push(block.len());
                    // Clients wait for this, and end the connection if it does not come.
                    assert_eq!(block[0] & 0xe0 == TABLE_SIZE, mem::take(&mut is_first));
                    let mut fields = Fields::default();
                    decoder.decode(&block, &mut fields, usize::MAX / 8).unwrap();
                    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                    let all = fields.iter().map(|(name, value)| text(name) + "=" + &text(value));
                    all.collect::<Vec<_>>()
                };
                let head = [":status=200", "content-type=application/grpc"];
                assert_eq!(read(&Encoder::grpc), head);
                assert_eq!(
                    read(&|encoder, block| encoder.error(block, &error))[0],
                    "grpc-status=13"
                );
                assert_eq!(read(&Encoder::grpc), head);
                assert_eq!(read(&Encoder::ok), ["grpc-status=0"]);
                let not_found = |encoder: &mut Encoder, block: &mut Vec<u8>| {
                    encoder.status(block, StatusCode::NOT_FOUND);
                };
                assert_eq!(read(&not_found), [":status=404"]);
            }
            if small_table.is_none() {
                assert_eq!((lengths[15], lengths[17], lengths[18]), (2, 2, 1));
            }
        }
    }
}
