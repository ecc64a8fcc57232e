//! A `HistoryResponse` in JSON or protobuf, written version by version.

use prost::Message;
use retcd_api::etcdserverpb::ResponseHeader;
use retcd_api::mvccpb::Event;
use retcd_api::retcdpb::{HistoryResponse, Stamp};
use retcd_command_line::Failure;
use retcd_go_format::json::object;

use super::{Batched, Format, escape, json};

pub(crate) struct Encoder {
    is_json: bool,
    out: Batched,
    has_versions: bool,
    /// Stamps follow the last version. Until then they are kept encoded, in about 25 bytes each.
    stamps: Vec<u8>,
}

impl Encoder {
    /// `format` is JSON or protobuf.
    pub(crate) fn start(format: Format, header: Option<ResponseHeader>) -> Result<Self, Failure> {
        let (is_json, mut out) = (format == Format::Json, Batched::default());
        if is_json {
            let start = object(|fields| {
                json::header(fields, header.as_ref());
                fields.json("versions", "[");
            });
            out.write(start.trim_end_matches('}'))?;
        } else {
            // Concatenated protobuf messages are one message.
            out.write(HistoryResponse { header, ..Default::default() }.encode_to_vec())?;
        }
        Ok(Encoder { is_json, out, has_versions: false, stamps: Vec::new() })
    }

    pub(crate) fn version(&mut self, event: Event, stamp: Option<&Stamp>) -> Result<(), Failure> {
        self.stamps.extend(stamp.map_or_default(Stamp::encode_length_delimited_to_vec));
        if !self.is_json {
            let part = HistoryResponse { versions: vec![event], ..Default::default() };
            return self.out.write(part.encode_to_vec());
        }
        if std::mem::replace(&mut self.has_versions, true) {
            self.out.write(",")?;
        }
        self.out.write(json::event(&event))
    }

    pub(crate) fn finish(self, more: bool, compact_revision: i64) -> Result<(), Failure> {
        let (mut out, mut encoded) = (self.out, &self.stamps[..]);
        let stamps = std::iter::from_fn(|| Stamp::decode_length_delimited(&mut encoded).ok());
        if self.is_json {
            out.write(if more { r#"],"more":true"# } else { "]" })?;
            if compact_revision != 0 {
                out.write(format!(r#","compact_revision":{compact_revision}"#))?;
            }
            for (position, stamp) in stamps.enumerate() {
                out.write(if position == 0 { r#","stamps":["# } else { "," })?;
                out.write(escape::for_stdout(&json::stamp(&stamp)).as_bytes())?;
            }
            out.write(if self.stamps.is_empty() { "}\n" } else { "]}\n" })?;
        } else {
            let part = HistoryResponse { more, compact_revision, ..Default::default() };
            out.write(part.encode_to_vec())?;
            for stamp in stamps {
                let part = HistoryResponse { stamps: vec![stamp], ..Default::default() };
                out.write(part.encode_to_vec())?;
            }
        }
        out.flush()
    }
}
