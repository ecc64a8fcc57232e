//! `POST /console/overview`: the three calls of the Overview page in one request, since each request delays the first paint.

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use retcd_gateway::Body;
use retcd_http_server::http_response;

use super::LIMITS;
use super::calls::Calls;

/// Takes the request of `inspection/overview`. Responds with each call's response under its name, or with the first error.
pub(super) async fn answer<B>(calls: &Calls, request: B) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
{
    let fields = tokio::try_join!(
        field(calls, "overview", request),
        field(calls, "kinds", String::new()),
        field(calls, "migration", String::new()),
    );
    match fields {
        Ok(fields) => {
            let json = format!("{{{}}}", <[String; 3]>::from(fields).join(","));
            http_response::respond(StatusCode::OK, "application/json", json).map(Body::Whole)
        }
        Err(response) => *response,
    }
}

/// Returns `"name":response` for a method of the Inspection service. The response is empty if the members lack the method.
async fn field<B>(calls: &Calls, name: &str, request: B) -> Result<String, Box<Response<Body>>>
where
    B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
{
    let request =
        Request::post(format!("/v3/inspection/{name}")).body(request).expect("the path is valid");
    let response = retcd_gateway::handle(request, calls, LIMITS).await;
    let json = match (response.status(), response.body()) {
        // `Calls` never returns a message in pieces.
        (StatusCode::OK, Body::Whole(json)) => String::from_utf8_lossy(json),
        (StatusCode::NOT_IMPLEMENTED, _) if name != "overview" => "{}".into(),
        _ => return Err(Box::new(response)),
    };
    Ok(format!("\"{name}\":{json}"))
}
