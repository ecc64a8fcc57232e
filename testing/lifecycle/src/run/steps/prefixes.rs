//! The commands of daily work, through a context: `kv`, `locks` and `services`.

use retcd_client::{Delete, Get, Put};

use crate::run::commands::Output;
use crate::run::settings::program_command;
use crate::run::stop::{Answer, Outcome, unmet, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Pick, Program};

const PREFIX: &str = "prefixes/";
const CONTEXT: &str = "story";
/// Fixed, so that a repeated attempt leaves no second lease.
const LEASE: i64 = 0x7e57;
const SERVICE: &str = "prefixes/a/web/1";
const VALUE: &str = r#"{"Addr":"10.0.0.1:80"}"#;

impl Run {
    /// Deletes a key beside a lock and a service, and brings it back in each way.
    pub(super) async fn restore_prefix(&mut self, host: Pick) -> Outcome {
        self.make_writable().await?;
        let slot = self.choose(host, |host| host.is_working() && host.serves_keys()).await?;
        self.cover(Choice::RestorePrefix);
        self.add_context(slot).await?;
        self.until(PATIENCE, async |run| run.try_restores(slot).await).await?;
        self.until(PATIENCE, async |run| {
            let client = &run.hosts[slot].client;
            client.delete_range(Delete::prefix(PREFIX)).await.or_unmet("a deletion")?;
            let leases = client.lease_leases().await.or_unmet("a list of leases")?.leases;
            if leases.iter().any(|lease| lease.id == LEASE) {
                client.lease_revoke(LEASE).await.or_unmet("a revocation")?;
            }
            Ok(())
        })
        .await
    }

    async fn try_restores(&self, slot: usize) -> Outcome {
        let client = &self.hosts[slot].client;
        let (key, lock) = ("prefixes/a/key", format!("prefixes/a/lock/{LEASE:x}"));
        // An earlier attempt may have granted it. The puts fail if none has.
        let _ = client.grant_lease_with_id(LEASE, 3600).await;
        client.delete_range(Delete::prefix(PREFIX)).await.or_unmet("a deletion")?;
        for leased in [&lock, SERVICE] {
            client.put(Put::new(leased.to_owned(), VALUE).lease(LEASE)).await.or_unmet("a put")?;
        }
        client.put(Put::new(key, VALUE)).await.or_unmet("a put")?;
        let keys = async || {
            let kvs = client.range(Get::prefix("prefixes/a/")).await.or_unmet("a read")?.kvs;
            Ok(kvs.into_iter().map(|kv| (kv.key, kv.value, kv.lease)).collect::<Vec<_>>())
        };
        let (expected, file) = (keys().await?, self.dir.path().join("prefix.jsonl"));
        std::fs::write(&file, self.in_context("kv export prefixes/a/").await?.stdout)
            .expect("the export can be written");
        self.in_context("kv copy prefixes/a/ --dest-prefix=prefixes/b/ --yes").await?;

        let restores = [
            format!("kv import {} --overwrite --delete --yes", file.display()),
            format!(
                "kv copy prefixes/b/ --dest-prefix=prefixes/a/ --dest-context={CONTEXT} --delete --yes"
            ),
            "kv restore prefixes/a/ --to-revision=BEFORE --yes".to_owned(),
            "kv revert DELETION prefixes/a/ --yes".to_owned(),
        ];
        for restore in restores {
            let reply = client.delete_range(Delete::key(key)).await.or_unmet("a deletion")?;
            let deletion = reply.header.map_or(0, |header| header.revision);
            let log =
                self.in_context(&format!("kv log prefixes/a/ --since={deletion}")).await?.stdout;
            if !log.contains(&format!("deleted {key}")) {
                return Err(unmet("`kv log` misses a deletion", log));
            }
            let restore = restore
                .replace("BEFORE", &(deletion - 1).to_string())
                .replace("DELETION", &deletion.to_string());
            self.in_context(&restore).await?;
            if keys().await? != expected {
                return Err(violated("`kv` succeeds, and the prefix differs", restore));
            }
        }
        for (list, name) in [("locks", "prefixes/a/lock"), ("services", "prefixes/a/web")] {
            let output = self.in_context(&format!("{list} {PREFIX} -w json")).await?.stdout;
            if !output.contains(name) {
                return Err(unmet(format_args!("`{list}` misses an entry"), output));
            }
        }
        Ok(())
    }

    async fn add_context(&self, slot: usize) -> Outcome {
        let _ = std::fs::remove_dir_all(self.dir.path().join("etcdctl"));
        let mut args = ["context", "add", CONTEXT].map(str::to_owned).to_vec();
        for (flag, value) in
            self.settings.etcdctl_options(&[self.hosts[slot].addresses.client_url()])
        {
            match value.split_once(':').filter(|_| flag == "user") {
                Some((name, password)) => args.extend([
                    format!("--user={name}"),
                    format!("--password-command=echo {password}"),
                ]),
                None => args.push(format!("--{flag}={value}")),
            }
        }
        self.with_contexts(&args).await.map(drop)
    }

    async fn in_context(&self, line: &str) -> Outcome<Output> {
        let line = format!("{line} --context={CONTEXT}");
        self.with_contexts(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).await
    }

    async fn with_contexts(&self, args: &[String]) -> Outcome<Output> {
        let mut command = program_command(Program::Current, "etcdctl");
        self.command(command.env("XDG_CONFIG_HOME", self.dir.path()).args(args)).await?.expect()
    }
}
