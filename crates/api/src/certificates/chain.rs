//! The search for a chain from a certificate to a trusted one.
//!
//! The rules are those of Go's `crypto/x509`, because etcd judges by them: who is let in here must be let in there, and the
//! other way round. [`Certificate`]s carry everything that is judged; only signatures are verified by the cryptography of
//! rustls.
//!
//! ```text
//!   own certificate ◄─signs── intermediate ◄─signs── … ◄─signs── authority (given, trusted)
//! ```
//!
//! Each of them must be in its time. Each signer must be marked as an authority, may sign certificates, and allows what
//! follows it: number of authorities, names, purposes and policies. There may be several ways to an authority; one that
//! holds is enough.

use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::UnixTime;

use crate::certificates::refusal::Refusal;
use crate::certificates::{Authorities, Certificate, Purpose, policies};

/// Signatures that are verified for one certificate. Whoever sends more intermediate ones only wants to keep us busy.
const MAX_SIGNATURES: u32 = 100;

/// What a certificate is judged by.
pub(super) struct Judge<'a> {
    pub(super) authorities: &'a Authorities,
    /// Sent along with the certificate. Nobody vouches for them.
    pub(super) intermediates: &'a [Certificate],
    /// None: it is for a client.
    pub(super) server_name: Option<&'a str>,
    pub(super) algorithms: &'a WebPkiSupportedAlgorithms,
    pub(super) now: UnixTime,
}

impl Judge<'_> {
    /// Whether the certificate is a trusted one itself, or has a chain to one.
    ///
    /// # Errors
    /// It has none, or none that holds.
    pub(super) fn judge(&self, own: &Certificate) -> Result<(), Refusal> {
        self.check_itself(own)?;
        if let Some(name) = self.server_name {
            own.check_host(name).map_err(Refusal::Host)?;
        }
        if self.authorities.contain(own) {
            return self.check_whole(&[own]);
        }
        let mut search = Search { judge: self, signatures: 0, broken_chain: None };
        let result = search.extend(&mut vec![own]);
        // Why a whole chain does not hold says more than why there is no other.
        result.map_err(|refusal| search.broken_chain.unwrap_or(refusal))
    }

    fn check_itself(&self, certificate: &Certificate) -> Result<(), Refusal> {
        if certificate.extensions.has_unknown_rules {
            return Err(Refusal::UnknownRules);
        }
        let now = i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX);
        if now < *certificate.valid.start() {
            return Err(Refusal::NotYet { now: self.now, from: *certificate.valid.start() });
        }
        if now > *certificate.valid.end() {
            return Err(Refusal::Expired { now: self.now, until: *certificate.valid.end() });
        }
        Ok(())
    }

    /// `followers`: authorities between this one and the certificate in question.
    fn check_signer(
        &self,
        signer: &Certificate,
        is_trusted: bool,
        followers: usize,
    ) -> Result<(), Refusal> {
        self.check_itself(signer)?;
        let Some(authority) = signer.extensions.authority else {
            // Old authorities have no extensions. Those that nobody vouches for need them.
            return if is_trusted { Ok(()) } else { Err(Refusal::NoAuthority) };
        };
        if authority.max_followers.is_some_and(|max| followers as u64 > max) {
            return Err(Refusal::TooManyAuthorities);
        }
        Ok(())
    }

    /// Checks what only a whole chain shows. The own certificate comes first, a trusted one last.
    fn check_whole(&self, chain: &[&Certificate]) -> Result<(), Refusal> {
        if !policies::are_valid(chain) {
            return Err(Refusal::Policies);
        }
        let purpose = if self.server_name.is_some() { Purpose::Server } else { Purpose::Client };
        if !chain.iter().all(|certificate| certificate.is_for(purpose)) {
            return Err(Refusal::Purpose);
        }
        for (index, signer) in chain.iter().enumerate() {
            let Some(constraints) = &signer.extensions.constraints else { continue };
            for below in &chain[..index] {
                if let Some(names) = &below.extensions.alternative_names {
                    constraints.check(names).map_err(Refusal::Name)?;
                }
            }
        }
        Ok(())
    }
}

struct Search<'a> {
    judge: &'a Judge<'a>,
    signatures: u32,
    /// Why a chain that reached a trusted certificate does not hold.
    broken_chain: Option<Refusal>,
}

impl<'a> Search<'a> {
    /// Looks for those who have signed the last certificate of a chain, and goes on from there.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> Result<(), Refusal> {
        let last = *chain.last().expect("it begins with the certificate in question");
        let trusted = candidates(last, self.judge.authorities.with_subject(&last.issuer));
        let sent = candidates(last, self.judge.intermediates);
        let signers =
            trusted.map(|signer| (signer, true)).chain(sent.map(|signer| (signer, false)));
        let mut reason = Refusal::UnknownAuthority;
        for (signer, is_trusted) in signers {
            if self.signatures == MAX_SIGNATURES {
                return Err(Refusal::TooManySignatures);
            }
            self.signatures += 1;
            if is_in_chain(signer, chain) {
                continue;
            }
            if let Err(refusal) = last.check_signed_by(signer, self.judge.algorithms) {
                // The refusal of a signer that has passed this check says more.
                if reason == Refusal::UnknownAuthority {
                    reason = refusal;
                }
                continue;
            }
            if let Err(refusal) = self.judge.check_signer(signer, is_trusted, chain.len() - 1) {
                reason = refusal;
                continue;
            }
            chain.push(signer);
            let result = if is_trusted { self.finish(chain) } else { self.extend(chain) };
            chain.pop();
            match result {
                Ok(()) => return Ok(()),
                Err(refusal) => reason = refusal,
            }
        }
        Err(reason)
    }

    fn finish(&mut self, chain: &[&Certificate]) -> Result<(), Refusal> {
        self.judge.check_whole(chain).inspect_err(|refusal| {
            self.broken_chain.get_or_insert_with(|| refusal.clone());
        })
    }
}

/// The distinct certificates with the issuer's name, those with the right key ID first. The order
/// is Go's, because it decides which chains are found within [`MAX_SIGNATURES`].
fn candidates<'a>(
    signed: &Certificate,
    pool: &'a [Certificate],
) -> impl Iterator<Item = &'a Certificate> {
    let wanted = &signed.extensions.issuer_key_id;
    let mut named: Vec<_> = pool.iter().filter(|other| other.subject == signed.issuer).collect();
    named.sort_by_key(|signer| {
        let own = &signer.extensions.own_key_id;
        (own != wanted, !own.is_empty() && !wanted.is_empty())
    });
    (0..named.len()).filter_map(move |at| Some(named[at]).filter(|it| !named[..at].contains(it)))
}

/// Two authorities may sign each other: a chain must not go round in circles.
///
/// Go stops comparing at a certificate of the same owner if only one of both has alternative names.
/// [`MAX_SIGNATURES`] then ends the cycle.
fn is_in_chain(signer: &Certificate, chain: &[&Certificate]) -> bool {
    let names = &signer.extensions.alternative_names;
    chain
        .iter()
        .filter(|other| other.subject == signer.subject && other.key == signer.key)
        .map(|other| &other.extensions.alternative_names)
        .take_while(|other| other.is_some() == names.is_some())
        .any(|other| other == names)
}
