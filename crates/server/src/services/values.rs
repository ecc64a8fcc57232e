//! `Inspection.Decode`: values in readable form, so that the console shows what etcdctl shows.

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::retcdpb::decode_response::Format as ApiFormat;
use retcd_api::retcdpb::{DecodeRequest, DecodeResponse};
use retcd_http_server::grpc::Metadata;
use retcd_state_machine::limits::Call;
use retcd_state_machine::{Reader, mvcc};
use retcd_values::{Format, Options, Readable};

use super::metering::{self, Demand};
use super::{Answer, Services, guard};

pub(super) async fn decode(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: DecodeRequest = super::decode(message)?;
    let caller = guard::require_authenticated(services, metadata).await?;
    let demand = Demand::new(metadata, caller.as_ref(), None, Call::Read);
    let meters = metering::admit(services, demand).await?;
    meters.add(services, request.encoded_len() as u64);
    let permit = services.decoding.clone().acquire_owned().await.map_err(|_| RpcError::Stopped)?;
    let work = move |reader: &Reader, _| {
        let body = readable(&request).encode_to_vec();
        drop(permit);
        Ok(mvcc::Answer { revision: reader.revision(), body, rest: None })
    };
    Ok(meters.counted(services, services.large_answers.read(&services.reader, true, work).await?))
}

fn readable(request: &DecodeRequest) -> DecodeResponse {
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
        changes: previous
            .map(|previous| value.changes(Some(&previous), options))
            .unwrap_or_default(),
        compressed: value.is_compressed(),
        custom_resource: value.format() == Format::CustomResource,
    }
}
