//! A certificate authority for tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList,
    CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, RevokedCertParams, RsaKeySize, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

/// A certificate authority. Its files are in a temporary directory, which is removed with it.
#[derive(Debug)]
pub struct Authority {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    serial: AtomicU64,
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Authority {
    /// Makes a self-signed certificate.
    ///
    /// # Panics
    /// A file cannot be written. This holds for all functions here.
    pub fn new() -> Self {
        Self::with(&|_| {})
    }

    /// Like [`Self::new`], but `edit` changes the CA's certificate before it is signed.
    pub fn with(edit: &dyn Fn(&mut CertificateParams)) -> Self {
        let (key, mut params) = (ecdsa_key(), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // Each authority has a name of its own.
        let name = format!("authority {:02x?}", &key.public_key_raw()[1..9]);
        params.distinguished_name.push(DnType::CommonName, name);
        edit(&mut params);
        let dir = TempDir::new().expect("a temporary directory can be made");
        let certificate = params.self_signed(&key).expect("the key can sign");
        write(&dir.path().join("ca.crt"), &certificate.pem());
        write(&dir.path().join("ca.key"), &key.serialize_pem());
        Authority { dir, issuer: Issuer::new(params, key), serial: AtomicU64::new(1) }
    }

    /// The path of a file: `crl`, or `NAME.crt` and `NAME.key`. The CA itself has the name `ca`.
    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// The path of a file as a string.
    pub fn file(&self, file: &str) -> String {
        self.path(file).display().to_string()
    }

    /// The content of a certificate or key file.
    pub fn pem(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).expect("the file was written")
    }

    /// Signs a certificate for servers and clients with this common name, for these hosts, and returns its serial
    /// number. Replaces the files of an earlier certificate of the same name.
    pub fn sign(&self, name: &str, hosts: &[&str]) -> u64 {
        self.sign_into(self.dir.path(), name, hosts)
    }

    /// Signs a certificate as [`Self::sign`] does, and writes it to another directory.
    pub fn sign_into(&self, dir: &Path, name: &str, hosts: &[&str]) -> u64 {
        self.issue(dir, name, hosts, &ecdsa_key(), &|_| {})
    }

    /// Like [`Self::sign`], but `edit` changes the certificate before it is signed.
    pub fn sign_with(&self, name: &str, hosts: &[&str], edit: &dyn Fn(&mut CertificateParams)) {
        self.issue(self.dir.path(), name, hosts, &ecdsa_key(), edit);
    }

    /// Like [`Self::sign`], but with an RSA key, which makes handshakes expensive for its owner.
    pub fn sign_rsa(&self, name: &str, hosts: &[&str], size: RsaKeySize) {
        let key = KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, size);
        self.issue(self.dir.path(), name, hosts, &key.expect("there are random numbers"), &|_| {});
    }

    fn issue(
        &self,
        dir: &Path,
        name: &str,
        hosts: &[&str],
        key: &KeyPair,
        edit: &dyn Fn(&mut CertificateParams),
    ) -> u64 {
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("these are hosts");
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from(serial));
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        edit(&mut params);
        let certificate = params.signed_by(key, &self.issuer).expect("the key can sign");
        write(&dir.join(format!("{name}.crt")), &certificate.pem());
        write(&dir.join(format!("{name}.key")), &key.serialize_pem());
        serial
    }

    /// Writes the file `crl`, a revocation list of exactly these certificates.
    pub fn revoke(&self, serials: &[u64]) {
        let list = self.revocation_list(serials, 2100);
        std::fs::write(self.path("crl"), list.der()).expect("the directory can be written to");
    }

    /// A revocation list that was issued in 2020 and expires when the year `expiry` begins.
    pub fn revocation_list(&self, serials: &[u64], expiry: i32) -> CertificateRevocationList {
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(expiry, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).expect("the key can sign")
    }

    /// TLS for a [`crate::Relay`], with the signed certificate `name` and these ALPN protocols.
    pub fn acceptor(&self, name: &str, protocols: &[&str], verifies_clients: bool) -> TlsAcceptor {
        let certificate = |name: &str| {
            CertificateDer::from_pem_file(self.path(&format!("{name}.crt"))).expect("it was signed")
        };
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key")));
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = if verifies_clients {
            let mut roots = RootCertStore::empty();
            roots.add(certificate("ca")).expect("the certificate is well formed");
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
                .build()
                .expect("there is a root")
        } else {
            WebPkiClientVerifier::no_client_auth()
        };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports them")
            .with_client_cert_verifier(verifier)
            .with_single_cert(vec![certificate(name)], key.expect("it was signed"))
            .expect("the key matches");
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        TlsAcceptor::from(Arc::new(config))
    }
}

fn ecdsa_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("there are random numbers")
}

fn write(path: &Path, text: &str) {
    std::fs::write(path, text).expect("the directory can be written to");
}
