//! Damaged backups and snapshots: the commands that verify them must agree with a restore.
//!
//! The names of a backup's files have their log indexes. From these alone the tester derives how
//! far the undamaged files reach.

use retcd_client::{Error, RpcError};

use super::catalog::{NO_QUESTION, expect_prediction, restored_revision};
use super::contents::{Contents, WRONG_STATE, read_keys};
use super::timeline::Checkpoint;
use crate::run::backup_location::Files;
use crate::run::host::Affiliation;
use crate::run::steps::recovery::{ACCEPT_LOSS, words};
use crate::run::stop::{Answer, Outcome, finding, require, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{BackupFile, Choice, Defect, Point, Program};

/// The last file of a copy of the database.
const COMPLETE: &str = "/complete";
const SHA256_BYTES: usize = 32;

impl Run {
    pub(in crate::run) async fn damage_backup(&mut self, file: BackupFile, by: Defect) -> Outcome {
        require(self.settings.has(Choice::Backup), "a backup")?;
        let timeline = self.write_timeline(Point::Newest).await?;
        let prefix = format!("{}/", timeline[timeline.len() - 1].history);
        let mut files = self.read_backup().await?;
        files.retain(|name, _| name.starts_with(&prefix));
        let mut victims: Vec<_> =
            files.keys().filter(|it| kind_of(it, &files) == Some(file)).collect();
        require(!victims.is_empty(), "such a file")?;
        self.cover(Choice::DamageBackup);
        // The newest files matter most.
        for newest in [2, 4, usize::MAX].into_iter().take(victims.len()) {
            let age = self.rng.index(newest.min(victims.len()));
            let victim = victims.remove(victims.len() - 1 - age);
            self.restore_damaged(files.clone(), victim, by, &timeline).await?;
        }
        Ok(())
    }

    async fn restore_damaged(
        &mut self,
        mut files: Files,
        victim: &str,
        by: Defect,
        timeline: &[Checkpoint],
    ) -> Outcome {
        let newest = &timeline[timeline.len() - 1];
        let kind = kind_of(victim, &files);
        let (end, reached) = (reach(&files, ""), reach(&files, victim));
        let mut content = files.remove(victim).expect("the file was listed");
        let position = self.rng.index(content.len());
        // Nothing shows that files at the end of the backup are missing.
        let may_be_short = by == Defect::Missing
            && files
                .keys()
                .filter_map(|name| log_span(name))
                .all(|(_, last)| Some(last) <= reached);
        match by {
            Defect::Missing => {}
            Defect::Flipped => content[position] ^= 1 << self.rng.below(8),
            Defect::Truncated => content.truncate(position),
        }
        files.extend((by != Defect::Missing).then(|| (victim.to_owned(), content)));
        let what =
            format!("{victim} is {by} (byte {position}); the rest reaches {reached:?} of {end:?}");
        self.log(&what);
        let violation = |summary, said: &str| Err(violated(summary, format!("{what}: {said}")));

        let location = self.settings.backup.copy_with(&files);
        let verified = self.inspect_backup(&location, &["verify"]).await?;
        let slot = self.create_outsider(Affiliation::Separate);
        let mut args = location.restore_args();
        let mut output = self.create_data_dir(&args, slot, &[slot]).await?;
        let is_part = kind == Some(BackupFile::Copy) && !victim.ends_with(COMPLETE);
        if verified.is_success && (by != Defect::Missing || is_part || !output.is_success) {
            return violation("`backup verify` accepts a damaged backup", &output.stderr);
        }
        if output.is_success {
            if restored_revision(&output)? != newest.revision && !may_be_short {
                return violation(NO_QUESTION, &output.stderr);
            }
        } else {
            // Without its head, the end of a backup is unknown.
            if reached == end && kind != Some(BackupFile::Head) {
                return violation(
                    "a damaged file that is not needed fails a restore",
                    &output.stderr,
                );
            }
            if reached.is_none() {
                return Ok(());
            }
            if !output.stderr.contains(ACCEPT_LOSS) {
                return violation(NO_QUESTION, &output.stderr);
            }
            args.push(ACCEPT_LOSS.to_owned());
            output = self.create_data_dir(&args, slot, &[slot]).await?.expect()?;
        }
        let revision = restored_revision(&output)?;
        if timeline.iter().any(|it| Some(it.index) <= reached && it.revision > revision) {
            return violation("a restore loses more than the damage explains", &output.stderr);
        }
        expect_prediction(&verified, &newest.history, revision)?;
        let found = self.read_restored(slot).await?;
        self.closest_model(&found, revision, timeline).await?.expect(&found, WRONG_STATE, &what)
    }

    /// The contents at any revision. Where the model allows a choice, they follow what was `found`.
    async fn closest_model(
        &mut self,
        found: &Contents,
        revision: i64,
        timeline: &[Checkpoint],
    ) -> Outcome<Contents> {
        let voter = self.any_voter()?;
        let read = async |run: &mut Run| match read_keys(&run.hosts[voter].client, revision).await {
            Err(Error::Rpc(RpcError::Compacted)) => Ok(found.keys.clone()),
            result => result.or_unmet("a read of an earlier revision"),
        };
        let keys = self.until(PATIENCE, read).await?;
        let mut unversioned = found.unversioned.clone();
        if let Some(at) = timeline.iter().rposition(|it| it.revision <= revision) {
            let [before, after] =
                [at, (at + 1).min(timeline.len() - 1)].map(|at| &timeline[at].contents.unversioned);
            unversioned.retain(|line| before.contains(line) || after.contains(line));
            unversioned.extend(before.intersection(after).cloned());
        }
        Ok(Contents { keys, unversioned })
    }

    /// Flips one bit of a snapshot's database, and then one of its checksum.
    pub(in crate::run) async fn damage_snapshot(&mut self) -> Outcome {
        self.make_available().await?;
        self.cover(Choice::DamageSnapshot);
        let file = self.save_snapshot().await?;
        let [status, restore] = ["status", "restore"].map(|it| words(&["snapshot", it, &file]));
        self.etcdutl(Program::Current, &status, &[]).await?.expect()?;
        let intact = std::fs::read(&file).expect("the snapshot can be read");
        let slot = self.create_outsider(Affiliation::Separate);
        let trailer = intact.len() - SHA256_BYTES;
        for position in [self.rng.index(trailer), trailer + self.rng.index(SHA256_BYTES)] {
            let mut bytes = intact.clone();
            bytes[position] ^= 1 << self.rng.below(8);
            std::fs::write(&file, bytes).expect("the snapshot can be written");
            let detail = format!("byte {position} of {}", intact.len());
            if self.create_data_dir(&restore, slot, &[slot]).await?.is_success {
                return Err(violated("`snapshot restore` accepts a damaged file", detail));
            }
            if self.etcdutl(Program::Current, &status, &[]).await?.is_success {
                self.record(finding("`snapshot status` accepts a damaged file", detail));
            }
        }
        Ok(())
    }
}

/// `None` for temporary files and for unfinished copies.
fn kind_of(name: &str, files: &Files) -> Option<BackupFile> {
    let (dir, file) = name.rsplit_once('/')?;
    let is_part = name.ends_with(COMPLETE) || file.parse::<u32>().is_ok();
    if is_part && files.contains_key(&format!("{dir}{COMPLETE}")) {
        return Some(BackupFile::Copy);
    }
    let head = name.ends_with("/head/latest").then_some(BackupFile::Head);
    log_span(name).map(|_| BackupFile::Log).or(head)
}

/// The first and the last index of a log file.
fn log_span(name: &str) -> Option<(u64, u64)> {
    let file = name.split_once("/log/")?.1;
    let is_final = file.chars().all(|it| it.is_ascii_hexdigit() || it == '-');
    let mut numbers = file.split('-').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??)).filter(|_| is_final)
}

/// The last index that a copy and the log after it reach without one file. `None` without a copy.
fn reach(files: &Files, without: &str) -> Option<u64> {
    let copies = files.keys().filter_map(|name| name.strip_suffix(COMPLETE));
    let index_of = |dir: &str| dir.rsplit_once('/')?.1.split('-').next()?.parse::<u64>().ok();
    let newest = copies.filter(|dir| !without.starts_with(dir)).filter_map(index_of).max()?;
    // The names are sorted by their first index.
    let spans = files.keys().filter(|name| *name != without).filter_map(|name| log_span(name));
    Some(spans.fold(newest, |at, (first, last)| if first <= at + 1 { at.max(last) } else { at }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gap_after_the_newest_intact_copy_shortens_a_backup() {
        let names = [
            "a/copies/1-1/complete",
            "a/copies/4-1/complete",
            "a/log/2-4-1-1",
            "a/log/5-6-1-1",
            "a/log/7-9-1-1",
        ];
        let files = names.iter().map(|name| ((*name).to_owned(), Vec::new())).collect();
        assert_eq!(names.map(|name| reach(&files, name)), [9, 9, 9, 4, 6].map(Some));
    }
}
