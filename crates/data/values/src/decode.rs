//! The response of `Inspection.Decode`, for members and for `etcdctl console`.

use retcd_api::retcdpb::decode_response::Format as ApiFormat;
use retcd_api::retcdpb::{DecodeRequest, DecodeResponse};

use crate::{Format, Options, Readable};

/// The response has no header.
pub fn decode(request: &DecodeRequest) -> DecodeResponse {
    let options = Options {
        revision: request.mod_revision,
        shows_managed_fields: request.managed_fields,
        hides_secrets: !request.show_secrets,
    };
    let value = Readable::new(&request.value);
    let previous = (!request.previous.is_empty()).then(|| Readable::new(&request.previous));
    let (format, text) = match value.format() {
        Format::Text => (ApiFormat::Text, value.text(options)),
        Format::Json => (ApiFormat::Json, value.text(options)),
        Format::Binary => (ApiFormat::Binary, String::new()),
        Format::Kubernetes | Format::CustomResource => {
            (ApiFormat::Kubernetes, value.yaml(options).unwrap_or_default())
        }
        Format::Encrypted => (ApiFormat::Encrypted, value.text(options)),
    };
    DecodeResponse {
        header: None,
        format: format.into(),
        text,
        json: value.json(options).unwrap_or_default(),
        summary: value.summary(),
        hidden: options.hides_secrets && previous.iter().chain([&value]).any(Readable::is_secret),
        changes: previous.map_or_default(|previous| value.changes(Some(&previous), options)),
        compressed: value.is_compressed(),
        custom_resource: value.format() == Format::CustomResource,
    }
}
