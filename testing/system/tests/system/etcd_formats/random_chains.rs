//! Random certificate chains get the same verdict as from Go's `crypto/x509`.
//!
//! `go/chains` generates one chain per seed. `RETCD_CHAINS` sets their number, and
//! `RETCD_CHAINS_SEED` the first seed. Needs Go; without it the test is skipped.

use std::process::Command;
use std::time::Duration;

use retcd_api::certificates::{Authorities, provider};
use retcd_testkit::go_program;
use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use crate::fixture::{setting, stdout_of};

/// `verificationTime` of the generator.
const NOW_SECONDS: u64 = 1_893_456_000;

#[test]
fn random_chains_get_the_verdict_of_go() {
    compare(setting("RETCD_CHAINS_SEED", 0), setting("RETCD_CHAINS", 1_000));
}

#[test]
fn cross_signed_cas_reach_the_signature_limit_as_in_go() {
    compare(6454, 1);
}

#[allow(clippy::print_stdout, reason = "a long run reports its figures")]
fn compare(first: usize, count: usize) {
    let Some(generator) = go_program("go/chains") else { return };
    let arguments = [format!("-random={count}"), format!("-seed={first}")];
    let output = stdout_of(Command::new(generator).args(arguments));
    assert_eq!(output.lines().count(), count);

    let (mut accepted, mut stricter, mut differences) = (0, 0, Vec::new());
    for (line, seed) in output.lines().zip(first..) {
        let fields: Vec<_> = line.splitn(6, ' ').collect();
        let [server, own, sent, trusted, encoding, theirs] = fields[..] else { panic!("{line}") };
        match (verify(server, own, sent, trusted), theirs == "ok") {
            (Ok(()), true) => accepted += 1,
            (Err(_), false) => {}
            // Go overlooks some invalid DER.
            (Err(_), true) if encoding == "damaged" => stricter += 1,
            (ours, _) => differences.push(format!("seed {seed}: Go: {theirs}; retcd: {ours:?}")),
        }
    }
    println!("{count} chains: both accept {accepted}, only Go accepts {stricter} damaged ones");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    if count >= 1_000 {
        assert!((count / 4..count * 3 / 4).contains(&accepted) && stricter < count / 200);
    }
}

fn verify(server: &str, own: &str, sent: &str, trusted: &str) -> Result<(), Error> {
    Authorities::new(certificates(trusted))?.verify(
        &certificates(own)[0],
        &certificates(sent),
        (server != "-").then_some(server),
        &provider().signature_verification_algorithms,
        UnixTime::since_unix_epoch(Duration::from_secs(NOW_SECONDS)),
    )
}

fn certificates(list: &str) -> Vec<CertificateDer<'static>> {
    let decode = |text: &str| CertificateDer::from(hex::decode(text).unwrap());
    list.split(',').filter(|text| *text != "-").map(decode).collect()
}
