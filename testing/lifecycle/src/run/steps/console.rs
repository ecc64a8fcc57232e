//! The console: `etcdctl console` with one endpoint shows every working member and its program.

use retcd_testkit::Console;
use serde_json::json;

use crate::run::host::Host;
use crate::run::stop::{Outcome, unmet};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Pick, Program};

impl Run {
    pub(super) async fn open_console(&mut self, host: Pick) -> Outcome {
        self.make_available().await?;
        let slot = self.choose(host, |host| host.is_working() && host.serves_keys()).await?;
        self.cover(Choice::Console);
        self.until(PATIENCE, async |run| {
            let mut command =
                run.settings.etcdctl(Program::Current, &[run.hosts[slot].addresses.client_url()]);
            let page = tokio::task::spawn_blocking(move || {
                let console = Console::start(command.arg("console"))?;
                console.call("inspection/children", &json!({}))?;
                console.post("/console/doctor", &json!({}))?;
                console.post("/console/overview", &json!({"range_seconds": 60, "clients": true}))
            });
            let page = page.await.expect("the thread does not panic");
            let page = page.map_err(|error| unmet("`etcdctl console` fails", error))?;
            for host in run.slots(Host::is_working).into_iter().map(|slot| &run.hosts[slot]) {
                let mut members = page["overview"]["members"].as_array().into_iter().flatten();
                let member = members.find(|it| it["state"]["member"]["name"] == *host.name);
                let release = member.and_then(|it| it["release"].as_str()).unwrap_or_default();
                if !release.starts_with(if host.program.is_etcd() { "etcd " } else { "retcd " }) {
                    let detail = format!(
                        "{}, {} {}: {:?}",
                        host.name,
                        host.program,
                        host.kind,
                        member.map(|it| &it["state"])
                    );
                    return Err(unmet("the console misses a member or its program", detail));
                }
            }
            Ok(())
        })
        .await
    }
}
