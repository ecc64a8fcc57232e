//! [`CertificatesInUse`]: the certificates in a member's files whose expiry would break connections.
//!
//! These are the member's own certificates and the CAs that have issued them. A CA file may also
//! hold retired and unrelated CAs, and which of them the other side depends on is unknown. So if
//! none has issued an own certificate, only the CA that lasts longest counts.

use std::path::Path;

use retcd_api::certificates::{Certificate, pem, provider};

use super::{Settings, identity};

/// One of the files in [`Settings`] that hold certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateFile {
    Own,
    /// The own certificate for dialled connections.
    Client,
    Authorities,
}

impl CertificateFile {
    pub fn path(self, settings: &Settings) -> &Path {
        match self {
            Self::Own => &settings.cert_file,
            Self::Client => &settings.client_cert_file,
            Self::Authorities => &settings.trusted_ca_file,
        }
    }
}

/// The last readable content of each file.
#[derive(Debug, Default)]
pub struct CertificatesInUse {
    own: Vec<Certificate>,
    client: Vec<Certificate>,
    authorities: Vec<Certificate>,
}

impl CertificatesInUse {
    /// Reads the files again. A file that is missing or broken keeps its previous content.
    pub fn refresh(&mut self, settings: &Settings) {
        for (file, certificates) in [
            (CertificateFile::Own, &mut self.own),
            (CertificateFile::Client, &mut self.client),
            (CertificateFile::Authorities, &mut self.authorities),
        ] {
            if let Some(read) = read(file.path(settings)) {
                *certificates = read;
            }
        }
    }

    /// The certificates that connections depend on at `now`, in seconds since 1970.
    pub fn at(&self, now: i64) -> Vec<(CertificateFile, &Certificate)> {
        let algorithms = provider().signature_verification_algorithms;
        let rank = |it: &Certificate| (it.valid.contains(&now), *it.valid.end());
        let trusted = || self.authorities.iter().map(|it| (CertificateFile::Authorities, it));
        let mut used = Vec::new();
        for (file, chain) in
            [(CertificateFile::Own, &self.own), (CertificateFile::Client, &self.client)]
        {
            let mut next = chain.first().map(|leaf| (file, leaf));
            while let Some(link @ (source, last)) = next.filter(|link| !used.contains(link)) {
                used.push(link);
                if source == CertificateFile::Authorities {
                    break;
                }
                // The other side verifies with its own copy of a root CA.
                let sent = chain[1..].iter().filter(|it| !it.is_self_issued());
                let issuers = sent.map(|it| (file, it)).chain(trusted());
                let issuers = issuers.filter(|(_, it)| it.has_issued(last, &algorithms));
                next = issuers.max_by_key(|(_, it)| rank(it));
            }
        }
        if used.iter().all(|(file, _)| *file != CertificateFile::Authorities) {
            used.extend(trusted().max_by_key(|(_, it)| rank(it)));
        }
        used
    }
}

fn read(path: &Path) -> Option<Vec<Certificate>> {
    let all = pem::certificates(&identity::read(path).ok()?);
    let all: Option<Vec<_>> = all.iter().map(|der| Certificate::read(der)).collect();
    all.filter(|all| !all.is_empty())
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd,
    };

    use super::CertificateFile::{Authorities, Own};
    use super::*;

    type Signer = Issuer<'static, KeyPair>;

    fn start_of(year: i32) -> i64 {
        date_time_ymd(year, 1, 1).unix_timestamp()
    }

    /// A certificate that can issue others, and expires when `year` begins.
    fn issue(name: &str, year: i32, signer: Option<&Signer>) -> (Certificate, Signer) {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 1, 1);
        let signed =
            signer.map_or_else(|| params.self_signed(&key), |it| params.signed_by(&key, it));
        (Certificate::read(signed.unwrap().der()).unwrap(), Issuer::new(params, key))
    }

    #[track_caller]
    fn assert_used(own: &[&Certificate], cas: &[&Certificate], years: &[(CertificateFile, i32)]) {
        let owned = |all: &[&Certificate]| all.iter().copied().cloned().collect();
        let files =
            CertificatesInUse { own: owned(own), client: Vec::new(), authorities: owned(cas) };
        let used = files.at(start_of(2030));
        let used: Vec<_> = used.iter().map(|(file, it)| (*file, *it.valid.end())).collect();
        let expected: Vec<_> = years.iter().map(|(file, year)| (*file, start_of(*year))).collect();
        assert_eq!(used, expected);
    }

    #[test]
    fn a_ca_counts_until_its_successor_has_issued_the_own_certificate() {
        // Both have the same name, so only the signature tells them apart.
        let [(old, old_signer), (new, new_signer)] = [2031, 2050].map(|it| issue("ca", it, None));
        let [before, after] = [old_signer, new_signer].map(|it| issue("leaf", 2040, Some(&it)).0);
        assert_used(&[&before], &[&old, &new], &[(Own, 2040), (Authorities, 2031)]);
        assert_used(&[&after], &[&old, &new], &[(Own, 2040), (Authorities, 2050)]);
    }

    #[test]
    fn of_unrelated_cas_only_the_longest_lasting_counts() {
        let [leaf, retired, current] = [2040, 2020, 2035].map(|year| issue("name", year, None).0);
        assert_used(&[&leaf], &[&current, &retired], &[(Own, 2040), (Authorities, 2035)]);
        assert_used(&[&leaf], &[&retired], &[(Own, 2040), (Authorities, 2020)]);
    }

    #[test]
    fn intermediates_of_the_own_file_count_but_its_root_does_not() {
        let (root, signer) = issue("root", 2031, None);
        let (intermediate, signer) = issue("intermediate", 2032, Some(&signer));
        let chain = [&issue("leaf", 2040, Some(&signer)).0, &intermediate, &root];
        assert_used(&chain, &[], &[(Own, 2040), (Own, 2032)]);
        assert_used(&chain, &[&root], &[(Own, 2040), (Own, 2032), (Authorities, 2031)]);
    }
}
