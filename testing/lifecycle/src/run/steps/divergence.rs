//! Divergence: a member gets other data than the rest, in files with the right checksums.

use std::ops::ControlFlow;

use retcd_client::{Get, Put};
use retcd_state_machine::backend::{Backend, Batch};
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::encryption::{Keys, parse_keys};

use super::DWELL;
use crate::run::host::{Damage, Host, State};
use crate::run::stop::{Answer, Outcome, require, unmet};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Kind, Pick, Program};

/// No client reads this key, since the member serves it until it has compared its data.
const KEY: &str = "diverged";

impl Run {
    /// The member must notice the difference with default settings, and the others must go on.
    pub(super) async fn diverge(&mut self, host: Pick) -> Outcome {
        require(!self.has_host(|it| it.program != Program::Current), "only current programs")?;
        require(self.slots(|it| it.kind == Kind::Voter).len() > 2, "three voters with keys")?;
        self.repair().await?;
        self.make_writable().await?;
        require(!self.has_host(|it| it.damage != Damage::None), "intact disks")?;
        let slot = self.choose(host, |it| it.is_working() && Host::serves_keys(it)).await?;
        let revision = self.until(PATIENCE, async |run| {
            let client = &run.hosts[slot].client;
            client.put(Put::new(KEY, "right")).await.or_unmet("a put")?;
            client.put(Put::new("diverged/later", "")).await.or_unmet("a put")?;
            Ok(client.range(Get::key(KEY)).await.or_unmet("a read")?.kvs[0].mod_revision)
        });
        let revision = revision.await?;
        self.stop(&[slot]).await?;
        self.cover(Choice::Diverge);
        let is_dropped = self.rng.one_in(2);
        self.log(format_args!("{} diverges at revision {revision}", self.hosts[slot].name));
        change_record(&self.hosts[slot], revision, is_dropped);
        (self.hosts[slot].damage, self.has_diverged) = (Damage::Diverged, true);
        self.start(slot, State::Up);
        self.until(PATIENCE, async |run| match run.hosts[slot].damage {
            Damage::Diverged => Err(unmet("a diverged member is not found", &run.hosts[slot].name)),
            Damage::None | Damage::Latent | Damage::Reported | Damage::LostLog => Ok(()),
        })
        .await?;
        self.dwell(DWELL).await?;
        self.await_write("a diverged member stops the cluster").await?;
        // Later steps must not restore or recover from its files.
        self.repair().await
    }
}

/// Drops the record of a revision, or changes its value.
fn change_record(host: &Host, revision: i64, is_dropped: bool) {
    let keys = parse_keys(host.keys.join("\n").as_bytes()).map(|list| Keys::new(&list));
    let options = Options::with_keys(&keys.unwrap_or_default());
    let backend = LmdbBackend::open(&host.snap_dir().join("db"), options).expect("it is intact");
    let (key, mut batch) = (RecordKey::new(Revision::new(revision, 0), false), Batch::default());
    let mut change = |_: &[u8], value: &[u8]| {
        let at = value.windows(5).position(|it| it == b"right").expect("a stop writes all records");
        if is_dropped {
            batch.dropped.push(key);
        } else {
            batch.records.push((key, [&value[..at], b"wrong", &value[at + 5..]].concat().into()));
        }
        ControlFlow::Break(())
    };
    backend.scan(Bucket::Key, key.as_bytes(), &mut change).expect("it is intact");
    backend.commit(&batch).expect("the disk works");
}
