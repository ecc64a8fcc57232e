//! Temporary certificates for mutual TLS on the loopback address.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

use crate::endpoint::TlsFiles;

/// A CA, a certificate for the members and one for clients, with ECDSA P-256 keys. Dropping it deletes the files.
pub(crate) struct Certificates(TempDir);

impl Certificates {
    pub(crate) fn generate(parent: &Path) -> Result<Certificates> {
        Certificates::with_member_key(
            parent,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        )
    }

    /// Uses a key of any type for the members.
    pub(crate) fn with_member_key(parent: &Path, member_key: KeyPair) -> Result<Certificates> {
        let files = tempfile::Builder::new()
            .prefix("etcd-bench-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)
            .map(Certificates)
            .with_context(|| format!("cannot write certificates in {}", parent.display()))?;
        let (mut ca, ca_key) =
            (CertificateParams::default(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?);
        ca.distinguished_name.push(DnType::CommonName, "etcd-bench CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(files.path("ca.crt"), ca.self_signed(&ca_key)?.pem())?;
        let issuer = Issuer::new(ca, ca_key);
        for (name, key, usages) in [
            ("member", member_key, vec![ServerAuth, ClientAuth]),
            ("client", KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, vec![ClientAuth]),
        ] {
            let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
            params.distinguished_name.push(DnType::CommonName, name);
            params.extended_key_usages = usages;
            fs::write(files.path(&format!("{name}.crt")), params.signed_by(&key, &issuer)?.pem())?;
            fs::write(files.path(&format!("{name}.key")), key.serialize_pem())?;
        }
        Ok(files)
    }

    /// A member's flags for mutual TLS. `prefix` is `--` for the client listener, and `--peer-` for the peer listener.
    pub(crate) fn member_flags(&self, prefix: &str) -> [String; 4] {
        [
            format!("{prefix}cert-file={}", self.path("member.crt").display()),
            format!("{prefix}key-file={}", self.path("member.key").display()),
            format!("{prefix}trusted-ca-file={}", self.path("ca.crt").display()),
            format!("{prefix}client-cert-auth"),
        ]
    }

    pub(crate) fn client_files(&self) -> TlsFiles {
        let [cacert, cert, key] =
            ["ca.crt", "client.crt", "client.key"].map(|name| Some(self.path(name)));
        TlsFiles { cacert, cert, key }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}
