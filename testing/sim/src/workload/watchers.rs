//! Watchers: each has a stream on one member's hub, and when that ends continues with a new one on any member.

use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchResponse};
use retcd_checkers::{Filter, Reply, Session, Timeline, Trace};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::watch::{StreamId, Topic};

use super::{KEYS, Members};
use crate::environment::{Environment, clock};
use crate::member::Member;
use crate::watch::{cut, request, turn};

/// Steps without any response, even a progress notification, after which a watcher closes its stream: the member may
/// have been removed.
const SILENCE_MAX: u64 = 250;

pub(crate) struct Watcher {
    pub(crate) trace: Trace,
    /// The revision to continue from; 0 for the current one.
    next: i64,
    stream: Option<Stream>,
}

struct Stream {
    member: u64,
    incarnation: u64,
    id: StreamId,
    /// Received bytes that are not a complete response yet.
    bytes: Vec<u8>,
    heard_at: u64,
}

impl Watcher {
    /// Watchers differ by their number: what they watch, from when on, and whether they want previous versions.
    pub(super) fn new(number: usize) -> Self {
        let filter = match number % 4 {
            3 => Filter::Key(KEYS[0].to_owned()),
            _ => Filter::Prefix("k/".to_owned()),
        };
        let trace = Trace {
            watcher: number,
            filter,
            wants_previous: number.is_multiple_of(2),
            sessions: Vec::new(),
        };
        Watcher { trace, next: if number % 4 == 2 { 0 } else { 2 }, stream: None }
    }

    pub(crate) fn is_done(&self, timeline: &Timeline) -> bool {
        let mut left = timeline.between(self.next, timeline.last());
        self.next > 0 && !left.any(|event| self.trace.filter.matches(event))
    }

    pub(crate) fn step(&mut self, members: &mut Members, environment: &mut Environment) {
        if !environment.rng.one_in(4) {
            return;
        }
        let Some(stream) = &mut self.stream else { return self.connect(members, environment) };
        let member = members.get_mut(&stream.member);
        if member.as_ref().is_some_and(|member| member.paused_until(environment.now).is_some()) {
            return;
        }
        let process = member.and_then(|member| member.process.as_mut());
        let Some(process) = process.filter(|process| process.incarnation == stream.incarnation)
        else {
            self.stream = None;
            return;
        };
        let is_silent = stream.heard_at + SILENCE_MAX < environment.now;
        if is_silent || environment.rng.one_in(200) {
            process.hub.close_stream(stream.id);
            self.stream = None;
            return;
        }
        if environment.rng.one_in(4) {
            // Perhaps at a member that is ahead of this one.
            let revision = environment.checkers.states.timeline.last();
            process.hub.note_read(Topic::of(b"k"), revision);
        }
        turn(process, environment);
        if environment.rng.one_in(20) {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            crate::watch::request(process, stream.id, request);
        }
        // A slow reader is parked by the hub.
        let limit =
            if environment.rng.one_in(3) { 1 + environment.rng.index(300) } else { usize::MAX };
        if environment.rng.one_in(4) && !environment.is_calm {
            return;
        }
        if let Some(output) = process.hub.take_output(stream.id, limit) {
            stream.bytes.extend_from_slice(&output);
            stream.heard_at = environment.now;
            for response in cut(&mut stream.bytes) {
                self.record(&response, environment);
            }
        }
    }

    fn connect(&mut self, members: &mut Members, environment: &mut Environment) {
        let known: Vec<u64> = members.keys().copied().collect();
        let member = known[environment.rng.index(known.len())];
        let chosen = members.get_mut(&member).filter(|member| member.serves_clients());
        let is_awake = |member: &&mut Member| member.paused_until(environment.now).is_none();
        let Some(process) = chosen.filter(is_awake).and_then(|member| member.process.as_mut())
        else {
            return;
        };
        let (key, range_end) = match &self.trace.filter {
            Filter::Key(key) => (key.clone(), String::new()),
            Filter::Prefix(prefix) => (prefix.clone(), "k0".to_owned()),
        };
        let is_resumed = !self.trace.sessions.is_empty();
        let begin = if is_resumed && is_on(Mutant::ResumeTooLate) {
            self.next + 1
        } else if is_resumed && is_on(Mutant::ResumeTooEarly) {
            self.next - 1
        } else {
            self.next
        };
        turn(process, environment);
        let id = process.hub.open_stream(clock(100), process.clock(environment.now));
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: begin,
            progress_notify: true,
            prev_kv: self.trace.wants_previous,
            ..Default::default()
        };
        request(process, id, RequestUnion::CreateRequest(create));
        self.trace.sessions.push(Session { start_revision: self.next, replies: Vec::new() });
        let (incarnation, heard_at) = (process.incarnation, environment.now);
        self.stream = Some(Stream { member, incarnation, id, bytes: Vec::new(), heard_at });
    }

    fn record(&mut self, response: &WatchResponse, environment: &mut Environment) {
        let reply = Reply::from(response);
        environment.trace(format_args!("watcher {} gets {reply:?}", self.trace.watcher));
        let next = match &reply {
            Reply::Compacted { revision } => {
                self.stream = None;
                *revision
            }
            Reply::Created { revision } if self.next == 0 => revision + 1,
            Reply::Created { .. } | Reply::Cancelled { .. } => self.next,
            Reply::Progress { revision } => revision + 1,
            Reply::Events(events) => events.last().map_or(0, |last| last.event.revision) + 1,
        };
        self.next = self.next.max(next);
        let session = self.trace.sessions.last_mut().expect("an answer belongs to a session");
        session.replies.push(reply);
    }

    pub(crate) fn events(&self) -> usize {
        let replies = self.trace.sessions.iter().flat_map(|session| &session.replies);
        let events =
            replies.map(|reply| if let Reply::Events(events) = reply { events.len() } else { 0 });
        events.sum()
    }
}
