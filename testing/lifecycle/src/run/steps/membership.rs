//! Membership: adding, promoting, removing and replacing members.

use std::time::{Duration, Instant};

use retcd_client::{Consistency, Member, Put};

use crate::run::host::{Bootstrap, Host, State};
use crate::run::stop::{Answer, NOT_SERVED, Outcome, Stop, finding, require, unmet};
use crate::run::{PATIENCE, POLL_INTERVAL, Run};
use crate::story::{Admission, Choice, Kind, Pick, Program};

const MEMBERS_MAX: usize = 7;
/// Changes are refused until the members have been connected for five seconds.
const CONNECTION_TIME: Duration = Duration::from_secs(8);

impl Run {
    pub(super) async fn add(&mut self, kind: Kind, by: Admission) -> Outcome {
        self.make_available().await?;
        require(self.slots(|_| true).len() < MEMBERS_MAX, "a smaller cluster")?;
        if matches!(kind, Kind::Observer | Kind::Arbiter) {
            require(!self.has_host(|host| host.program.is_etcd()), "a cluster without etcd")?;
        }
        let by = match kind {
            Kind::Arbiter => {
                let has_arbiter = self.has_host(|host| host.kind == Kind::Arbiter);
                require(
                    !has_arbiter && self.slots(Host::has_vote).len().is_multiple_of(2),
                    "an even number of full voters",
                )?;
                Admission::Join
            }
            Kind::Learner => Admission::MemberAdd,
            Kind::Voter | Kind::Observer => by,
        };
        let is_blocking = |host: &Host| host.is_pending() || host.kind == Kind::Learner;
        require(
            by == Admission::Join || !self.has_host(is_blocking),
            "a cluster without a learner",
        )?;
        let slot = self.create_host(kind, Program::Current);
        if by == Admission::Join && self.settings.needs_login() {
            self.try_to_join_without_token(slot).await?;
        }
        if !self.hosts[slot].is_member() {
            self.admit(slot, by).await?;
        }
        self.cover(Choice::Add);
        Ok(())
    }

    /// With authentication and without peer certificates, a host must stay out unless it has a token.
    async fn try_to_join_without_token(&mut self, slot: usize) -> Outcome {
        self.hosts[slot].refusal = Some("token");
        self.start(slot, State::Joining { has_vote: false });
        let begun = Instant::now();
        let has_joined = self.until(PATIENCE, async |run| {
            let is_listed = !run.members_of(slot).await?.is_empty();
            let host = &run.hosts[slot];
            let is_refused = host.running.is_none() || host.complaint().contains("token");
            if is_listed || is_refused || begun.elapsed() > CONNECTION_TIME {
                return Ok(is_listed);
            }
            Err(unmet("undecided", ""))
        });
        if has_joined.await? {
            let programs: Vec<_> = self
                .slots(Host::has_vote)
                .iter()
                .map(|it| self.hosts[*it].program.word())
                .collect();
            self.record(finding(
                "a host joins without the token that it needs",
                format_args!("the voters run {programs:?}"),
            ));
            // It needs none from now on, either.
            self.hosts[slot].bootstrap = Bootstrap::Join { token: Some("none".to_owned()) };
            return Ok(());
        }
        self.hosts[slot].wipe();
        self.hosts[slot].state = State::Removed;
        require(!self.has_host(|host| host.program.is_etcd()), "a token, which etcd does not make")
    }

    /// How this cluster's operator adds hosts.
    pub(super) fn usual_admission(&self) -> Admission {
        let has_etcd = self.has_host(|host| host.program.is_etcd());
        if self.settings.has(Choice::Join) && !has_etcd {
            Admission::Join
        } else {
            Admission::MemberAdd
        }
    }

    /// Adds a host with an empty disk. With `--join` the host may still wait afterwards.
    pub(super) async fn admit(&mut self, slot: usize, by: Admission) -> Outcome {
        let host = &mut self.hosts[slot];
        host.refusal = (host.kind == Kind::Observer && self.settings.has(Choice::UnequalQuotas))
            .then_some("quota")
            .or_else(|| self.expected.has_v2_keys.then_some("v2"));
        if by == Admission::Join || host.kind == Kind::Arbiter {
            return self.join(slot, false).await;
        }
        // As in etcd, the list that `member add` prints is refused if another host joins before the start.
        let has_joined = |host: &Host| !matches!(host.state, State::Joining { has_vote: false });
        let until = Instant::now() + CONNECTION_TIME;
        while self.has_host(|host| !has_joined(host)) && Instant::now() < until {
            self.dwell(POLL_INTERVAL).await?;
        }
        let host = &self.hosts[slot];
        let (name, peer_urls) =
            (host.name.clone(), format!("--peer-urls={}", host.addresses.peer_url()));
        let mut args = vec!["member", "add", &name, &peer_urls];
        args.extend(match host.kind {
            Kind::Learner => Some("--learner"),
            Kind::Observer => Some("--observer"),
            Kind::Voter | Kind::Arbiter => None,
        });
        let printed = self.change_members(&self.working_voters(), &args, "already exist").await?;
        let printed = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        let members = match printed {
            Some(members) => members.trim_matches('"').to_owned(),
            None => self.initial_cluster(&[self.slots(|_| true), vec![slot]].concat()),
        };
        self.hosts[slot].bootstrap = Bootstrap::Static { members, state: "existing" };
        self.start(slot, State::Joining { has_vote: true });
        self.await_serving(&[slot]).await
    }

    /// Starts a host with an empty disk and `--join`, with a token if it needs one and the cluster can make one.
    pub(super) async fn join(&mut self, slot: usize, has_vote: bool) -> Outcome {
        let mut token = None;
        if self.settings.needs_login() {
            self.hosts[slot].refusal = Some("token");
            let mut makers = self.working_voters();
            makers.retain(|maker| self.hosts[*maker].is_retcd());
            if self.must_serve() && !makers.is_empty() {
                let make = async |run: &mut Run| {
                    run.etcdctl_at(&makers, &["member", "token"]).await?.expect()
                };
                token = Some(self.until(PATIENCE, make).await?.stdout.trim().to_owned());
            }
        }
        self.hosts[slot].bootstrap = Bootstrap::Join { token };
        self.start(slot, State::Joining { has_vote });
        Ok(())
    }

    /// Waits until hosts serve, or have ended for an accepted reason.
    pub(super) async fn await_serving(&mut self, slots: &[usize]) -> Outcome {
        self.until(PATIENCE, async |run| {
            // The only source of the data may find damage while it sends its database.
            let is_damaged = |host: &Host| host.damage.is_acute() && host.has_vote();
            let has_source = !run.has_host(is_damaged) || !run.working_voters().is_empty();
            require(has_source, "a voter with intact files")?;
            // A member that finds damage meanwhile is replaced only after a learner's promotion.
            let has_learner = run.has_host(|it| it.kind == Kind::Learner && it.is_working());
            let hosts = slots.iter().map(|slot| &run.hosts[*slot]);
            let hosts = hosts.filter(|host| !(has_learner && is_damaged(host)));
            let mut waiting = hosts
                .filter(|it| it.running.is_some() && (it.is_pending() || !it.observation().serves));
            let Some(host) = waiting.next() else { return Ok(()) };
            let summary =
                if host.is_pending() { "a host does not finish joining" } else { NOT_SERVED };
            let detail = format!(
                "{}, {} {}: {}; its last warning: {}",
                host.name,
                host.program,
                host.kind,
                host.observation().error,
                host.complaint()
            );
            Err(unmet(summary, detail))
        })
        .await
    }

    pub(super) async fn promote(&mut self, slot: usize) -> Outcome {
        for member in self.until(PATIENCE, async |run| run.members_of(slot).await).await? {
            let args = ["member", "promote", &format!("{:x}", member.id)];
            // With authentication, etcd's followers cannot forward a promotion.
            self.until(PATIENCE, async |run| {
                let at =
                    run.leader().await.map_or_else(|| run.working_voters(), |leader| vec![leader]);
                let output = run.etcdctl_at(&at, &args).await?;
                if output.error().ends_with("can only promote a learner member") {
                    Ok(output)
                } else {
                    output.expect()
                }
            })
            .await?;
        }
        self.hosts[slot].kind = Kind::Voter;
        self.restart_monitor(slot);
        self.await_serving(&[slot]).await
    }

    pub(super) async fn remove(&mut self, host: Pick) -> Outcome {
        self.make_available().await?;
        let slot = self.choose(host, |host| !host.is_pending()).await?;
        require(self.slots(Host::has_vote) != [slot], "another voter")?;
        self.dismiss(slot).await?;
        self.cover(Choice::Remove);
        Ok(())
    }

    pub(super) async fn replace(&mut self, host: Pick) -> Outcome {
        self.repair().await?;
        let slot = self.choose(host, Host::is_working).await?;
        let has_other = self.working_voters() != [slot];
        require(
            has_other && self.can_join(self.hosts[slot].program, slot),
            "members that the host can join",
        )?;
        self.cover(Choice::Replace);
        self.dismiss(slot).await?;
        self.admit(slot, Admission::MemberAdd).await
    }

    /// etcd refuses to join a cluster of a newer version. The cluster has that of its oldest member.
    pub(super) fn can_join(&self, program: Program, leaving: usize) -> bool {
        let is_old = program.is_before_3_6() || program == Program::Etcd36;
        !is_old || self.slots(|host| host.program == program).iter().any(|slot| *slot != leaving)
    }

    /// Puts a new host in the place of a voter without lowering the redundancy: add a learner, promote it, remove the voter.
    pub(super) async fn substitute(&mut self, old: usize, program: Program) -> Outcome {
        let new = self.create_host(Kind::Learner, program);
        self.admit(new, Admission::MemberAdd).await?;
        self.promote(new).await?;
        self.hosts[new].is_seed = self.hosts[old].is_seed;
        self.dismiss(old).await
    }

    /// Removes the member of a host, stops the host and deletes its data.
    pub(super) async fn dismiss(&mut self, slot: usize) -> Outcome {
        let mut others = self.working_voters();
        others.retain(|other| *other != slot);
        let at = if others.is_empty() { vec![slot] } else { others };
        let members = self.until(PATIENCE, async |run| run.members_of(slot).await).await?;
        // The process ends by itself when it is removed, so it is not supervised meanwhile.
        let running = self.hosts[slot].running.take();
        for member in members {
            let removal = self
                .change_members(
                    &at,
                    &["member", "remove", &format!("{:x}", member.id)],
                    "member not found",
                )
                .await;
            if let Err(stop) = removal {
                self.hosts[slot].running = running;
                return Err(stop);
            }
        }
        drop(running);
        self.hosts[slot].wipe();
        self.hosts[slot].state = State::Removed;
        if self.must_serve() { Ok(()) } else { self.expect_service_after_removal().await }
    }

    /// The cluster has accepted a removal that it could have refused, so what is left must be enough.
    async fn expect_service_after_removal(&mut self) -> Outcome {
        const SUMMARY: &str = "`member remove` succeeds, and what is left cannot serve";
        self.slots(Host::is_away).into_iter().for_each(|slot| self.end_outage(slot, State::Up));
        if self.has_host(|host| host.damage.is_acute() || host.state == State::Failed) {
            return Ok(());
        }
        self.await_write(SUMMARY).await
    }

    /// Waits until a voter acknowledges a write, or during the CORRUPT alarm a read.
    pub(super) async fn await_write(&mut self, summary: &str) -> Outcome {
        let served = self.until(PATIENCE, async |run| {
            let mut errors = Vec::new();
            for slot in run.slots(|host| host.kind == Kind::Voter && host.state == State::Up) {
                let host = &run.hosts[slot];
                match host.client.put(Put::new("probe", "")).await {
                    Err(error) if !host.observation().serves => errors.push(format!(
                        "{}: {error}; its last warning: {}",
                        host.name,
                        host.complaint()
                    )),
                    _ => return Ok(slot),
                }
            }
            Err(unmet(summary, format_args!("the running voters with keys say {errors:?}")))
        });
        let slot = served.await?;
        self.hosts[slot].missed_bytes = 0;
        Ok(())
    }

    /// Repeats a change of the members, and returns its output. `done` is the error of a change that was made already.
    ///
    /// A cluster with a fault may refuse the change, which skips the step.
    pub(super) async fn change_members(
        &mut self,
        at: &[usize],
        args: &[&str],
        done: &str,
    ) -> Outcome<String> {
        let begun = Instant::now();
        self.until(PATIENCE, async |run| {
            let output = run.etcdctl_at(at, args).await?;
            if output.is_success || output.error().contains(done) {
                return Ok(output.stdout);
            }
            let has_last_keys =
                args[1] == "remove" && run.slots(|host| host.kind == Kind::Voter).len() == 1;
            let may_refuse = has_last_keys
                || run.has_host(|host| !host.is_working())
                || output.error().contains("unhealthy cluster")
                    && run.is_blocked_by_etcd(begun).await?;
            let is_refusal =
                !output.error().contains("deadline") && !output.error().contains("timed out");
            if may_refuse && is_refusal && begun.elapsed() > CONNECTION_TIME {
                return Err(Stop::Skipped(format!("the cluster refuses it: {}", output.error())));
            }
            output.expect().map(|output| output.stdout)
        })
        .await
    }

    /// The members with the peer URL of a host. There are two while one replaces the other.
    pub(super) async fn members_of(&mut self, slot: usize) -> Outcome<Vec<Member>> {
        let asked = self.any_voter()?;
        let list = self.hosts[asked]
            .client
            .members(Consistency::Linearizable)
            .await
            .or_unmet("member list")?;
        Ok(list.members.into_iter().filter(|member| self.hosts[slot].has_url_of(member)).collect())
    }
}
