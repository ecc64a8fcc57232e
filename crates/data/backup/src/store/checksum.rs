//! Adds `Content-MD5` to uploads to Google Cloud Storage and Azure, which then refuse a body that
//! was changed on its way. `object_store` sends a checksum only to S3.

use base64::Engine;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};

#[derive(Debug, Clone, Default)]
pub(super) struct WithMd5 {
    /// A signature with an Azure account key covers the header, and so must be made again.
    pub(super) azure_credentials: Option<AzureCredentialProvider>,
}

impl HttpConnector for WithMd5 {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Service { client, settings: self.clone() }))
    }
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    settings: WithMd5,
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            let body = request.body().clone().collect().await?.to_bytes();
            let digest = base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body));
            let digest = HeaderValue::from_str(&digest).expect("base64 is ASCII");
            request.headers_mut().insert("content-md5", digest);
            let signed = self.sign_again(&mut request).await;
            signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }
        self.client.execute(request).await
    }
}

impl Service {
    async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let signature = request.headers().get(AUTHORIZATION).and_then(|it| it.to_str().ok());
        let account = signature.and_then(|it| it.strip_prefix("SharedKey ")?.split_once(':'));
        let Some(((account, _), credentials)) =
            account.zip(self.settings.azure_credentials.as_ref())
        else {
            return Ok(());
        };
        let account = account.to_owned();
        request.headers_mut().remove(AUTHORIZATION);
        AzureAuthorizer::new(&*credentials.get_credential().await?, &account).try_authorize(request)
    }
}
