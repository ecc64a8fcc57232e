//! Shadow members: one after the other joins, may lose its disk, and is promoted by mistake. Each must leave without having campaigned.

use retcd_consensus::Role;
use retcd_replica::replacement::shadow_departure;

use super::World;
use super::barrier::FIRST_CALL;
use super::newcomers::FIRST_KEY;
use crate::environment::STEPS_PER_TICK;
use crate::member::Flags;
use crate::workload::operator::promotion;

impl World {
    pub(super) fn advance_shadow(&mut self) {
        let (now, is_calm) = (self.environment.now, self.environment.is_calm);
        let current = self.machines.all.range(FIRST_KEY..).find(|(_, machine)| !machine.is_lost);
        let Some((&key, machine)) = current else {
            if !is_calm {
                self.machines.add(Flags { is_shadow: true, ..Flags::default() });
            }
            return;
        };
        let Some(id) = machine.member else { return };
        let mut processes = self.members.values().filter_map(|member| member.process.as_ref());
        if processes.any(|process| process.local.removed.contains(&id)) {
            self.machines.all.entry(key).and_modify(|machine| machine.is_lost = true);
            self.environment.newcomers.shadows_departed += 1;
            return;
        }
        let is_promoted = self.machines.promoted_shadow == Some(id);
        let awake = self.members.get_mut(&id).filter(|member| member.paused_until(now).is_none());
        if let Some(process) = awake.and_then(|member| member.process.as_mut()) {
            let violations = &mut self.environment.checkers.violations;
            if process.replica.status().role != Role::Follower {
                violations.push(format!("the shadow {id} campaigns"));
            }
            if let Some(removal) = process.reader.member(id).as_ref().and_then(shadow_departure) {
                if !is_promoted {
                    violations.push(format!("the shadow {id} has promoted itself"));
                }
                if now.is_multiple_of(3 * STEPS_PER_TICK) {
                    process.propose_change(FIRST_CALL, removal, now);
                }
            }
        }
        match self.environment.rng.below(600) {
            0..3 if !is_calm && self.environment.acts() => {
                self.machines.promoted_shadow = Some(id);
                let answers = self.answers(id);
                self.send_change(id, &promotion(id), &answers);
            }
            3 if !is_calm && !is_promoted && self.environment.acts() => drop(self.lose_disk(key)),
            _ => {}
        }
    }
}
