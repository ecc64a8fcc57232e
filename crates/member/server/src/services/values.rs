//! `Inspection.Decode`: values in readable form, so that the console shows what etcdctl shows.

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::retcdpb::DecodeRequest;
use retcd_http_server::grpc::Metadata;
use retcd_state_machine::limits::Call;
use retcd_state_machine::{Reader, operations};

use super::Services;
use crate::calls::metering::{self, Demand};
use crate::calls::{Answer, guard};

pub(super) async fn decode(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: DecodeRequest = crate::calls::decode(message)?;
    let caller = guard::require_authenticated(&services.calls, metadata).await?;
    let demand = Demand::new(metadata, caller.as_ref(), None, Call::Read);
    let meters = metering::admit(&services.calls, demand).await?;
    meters.add(&services.calls, request.encoded_len() as u64);
    let permit = services.decoding.clone().acquire_owned().await.map_err(|_| RpcError::Stopped)?;
    let work = move |reader: &Reader, _| {
        let _permit = &permit;
        let body = retcd_values::decode(&request).encode_to_vec();
        Ok(operations::Answer { revision: reader.revision(), body, rest: None })
    };
    Ok(meters.counted(
        &services.calls,
        services.large_answers.read(&services.reader, u64::MAX, work).await?,
    ))
}
