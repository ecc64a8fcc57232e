//! The faults of one member, and their end.

use std::time::Duration;

use super::Cluster;
use super::node::State;
use crate::Fault;

#[derive(Debug, Clone, Copy)]
pub enum MemberFault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP.
    Pause,
    /// The links to and from the other members have this fault. Clients still reach the member.
    Isolated(Fault),
    /// Packets to the other members are dropped.
    CannotSend,
    /// Packets from the other members are dropped.
    CannotReceive,
}

impl Cluster {
    pub fn inject(&mut self, slot: usize, fault: MemberFault) {
        let others = self.others(&[slot]);
        let drop_packets = |from, to| self.links().set(from, to, Fault::Silent);
        match fault {
            MemberFault::Kill => self.kill(slot),
            MemberFault::Pause => self.pause(slot),
            MemberFault::Isolated(fault) => self.links().between(&[slot], &others, fault),
            MemberFault::CannotSend => others.into_iter().for_each(|to| drop_packets(slot, to)),
            MemberFault::CannotReceive => others.into_iter().for_each(|it| drop_packets(it, slot)),
        }
    }

    /// Ends the faults of the links and the name server, and resumes or starts the member. Does not
    /// wait until it serves.
    pub fn heal(&mut self, slot: usize) {
        if let Some(links) = &self.network.links {
            links.heal();
        }
        if let Some(pods) = &self.network.pods {
            pods.names().set_silent(false);
            pods.names().set_delay(Duration::ZERO);
        }
        match self.nodes[slot].state {
            State::Paused(_) => self.resume(slot),
            State::Down => self.start_again(slot),
            State::Running(_) | State::Removed => {}
        }
    }
}
