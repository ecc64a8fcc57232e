//! A replay is compared with the revisions and the hash that the member recorded.

use retcd_backup::Shortfall;
use retcd_backup::restore::prove;
use retcd_state_machine::backend::{Batch, Change};
use retcd_state_machine::operations::CompactionStep;
use retcd_state_machine::schema::Bucket;

use super::*;

/// Backs up a member before and after `change`, without a copy after it.
fn proof_after(change: impl Fn(&Member)) -> Result<Proof, Error> {
    let (dir, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let member = Member::new(dir.path());
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    paused_runtime().block_on(async {
        member.put("a", "1".to_owned());
        write(&store, &member, None, &|| ()).await;
        member.can_copy.store(false, Ordering::Relaxed);
        change(&member);
        member.put("last", String::new());
        write(&store, &member, None, &|| ()).await;
        let mut plan = Location::read(&store, None).await?.histories.remove(0).plan;
        let (database, keys) = (&work.path().join("proven"), &DiskKeys::default());
        let proof = prove(&mut plan, Work { database, keys }).await;
        assert_eq!(restored(&store, None, &Moment::Newest).await.is_ok(), proof.is_ok());
        let accepted = restore_in(work.path(), &store, None, None, &Moment::Newest, true).await?;
        assert_eq!(accepted.shortfall.is_none(), proof.is_ok());
        proof
    })
}

#[test]
fn the_hash_does_not_depend_on_how_far_a_compaction_has_come() {
    let proof = proof_after(|member| {
        member.put("a", "2".to_owned());
        member.put("b", "1".to_owned());
        let compaction = pb::CompactionRequest { revision: member.delete("b"), physical: false };
        member.propose(|request| request.compaction = Some(compaction));
        member.flush();
        while member.reader.finished_compaction_revision() < compaction.revision {
            if let CompactionStep::Work(batch) = member.reader.compaction_step(100).unwrap() {
                member.backend.commit(&batch).unwrap();
            }
        }
    });
    assert_eq!(proof.unwrap().revision, 6);
}

#[test]
fn a_state_that_the_log_does_not_explain_is_refused() {
    for bucket in [Bucket::Lease, Bucket::AuthUsers, Bucket::AuthRoles] {
        let proof = proof_after(|member| {
            let changes = vec![Change { bucket, key: b"unlogged".into(), value: Some(Vec::new()) }];
            member.backend.commit(&Batch { changes, ..Batch::default() }).unwrap();
        });
        let Err(Error::Short { shortfall, .. }) = proof else { panic!("{proof:?}") };
        assert!(matches!(*shortfall, Shortfall::OtherHash { .. }), "{shortfall}");
    }
}

#[test]
fn a_replay_stops_before_the_first_revision_that_differs() {
    let proof = proof_after(|member| {
        // Only this member knows the lease, so the replay refuses the put.
        member.reader.lessor().grant(7, 60, Duration::ZERO).unwrap();
        let put = pb::PutRequest { key: "leased".into(), lease: 7, ..Default::default() };
        member.propose(|request| request.put = Some(put));
    });
    let Err(Error::Short { shortfall, .. }) = proof else { panic!("{proof:?}") };
    assert_eq!(*shortfall, Shortfall::Diverged { index: 2, recorded: 3, found: 2 });
}
