//! Locks and elections: at any time there is at most one holder whose lease lives.

use crate::Violation;

/// A client got the answer that it holds a lock, or leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    pub client: usize,
    /// Of the lock or the election.
    pub name: String,
    pub lease: i64,
    /// The create revision of the holder's key, by which others can tell an old holder from a new one.
    pub token: i64,
    /// When it has asked.
    pub called: u64,
    /// When it got the answer.
    pub since: u64,
    /// Until when it holds for sure: then it gives the lock back, or its lease may be over. May be before `since`, if the
    /// answer came late.
    pub until: u64,
}

/// A write on the condition that the holder's key still exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardedWrite {
    pub token: i64,
    pub revision: i64,
}

/// Checks that holders of one name exclude each other, and that tokens grow.
pub fn check_holds(holds: &[Hold]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (number, one) in holds.iter().enumerate() {
        for other in &holds[number + 1..] {
            // A client may ask again with the same lease: it gets the lock that it has.
            if one.name != other.name || (one.lease, one.token) == (other.lease, other.token) {
                continue;
            }
            let (earlier, later) =
                if one.since <= other.since { (one, other) } else { (other, one) };
            if later.since < earlier.until.min(later.until) {
                violations
                    .push(Violation::TwoHolders(earlier.clone().into(), later.clone().into()));
            } else if earlier.since < later.called && later.token <= earlier.token {
                let (earlier, later) = (earlier.clone().into(), later.clone().into());
                violations.push(Violation::TokenFell { earlier, later });
            }
        }
    }
    violations
}

/// Checks that the writes of one holder are never mixed with another's. All are under the guard of one lock.
pub fn check_guarded_writes(writes: &[GuardedWrite]) -> Vec<Violation> {
    let mut writes = writes.to_vec();
    writes.sort_unstable_by_key(|write| write.revision);
    let pairs = writes.windows(2).filter(|pair| pair[1].token < pair[0].token);
    pairs.map(|pair| Violation::MixedWrites { earlier: pair[0], later: pair[1] }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(lease: i64, token: i64, (called, since, until): (u64, u64, u64)) -> Hold {
        Hold { client: 0, name: "l".to_owned(), lease, token, called, since, until }
    }

    #[test]
    fn holders_that_follow_each_other_are_fine() {
        let holds = [
            hold(1, 5, (0, 2, 10)),
            // Asks while the first one holds, and again while it holds itself.
            hold(2, 7, (3, 10, 20)),
            hold(2, 7, (11, 12, 20)),
            // The answer came late, when its lease was over.
            hold(3, 6, (4, 30, 9)),
        ];
        assert_eq!(check_holds(&holds), []);
        let other = Hold { name: "other".to_owned(), ..hold(3, 4, (0, 2, 10)) };
        assert_eq!(check_holds(&[hold(1, 5, (0, 2, 10)), other]), []);
    }

    #[test]
    fn two_holders_and_old_tokens_are_found() {
        let (first, second) = (hold(1, 5, (0, 2, 10)), hold(2, 7, (3, 9, 20)));
        let expected = Violation::TwoHolders(first.clone().into(), second.clone().into());
        assert_eq!(check_holds(&[second, first.clone()]), [expected]);
        let later = hold(2, 4, (11, 12, 20));
        let expected =
            Violation::TokenFell { earlier: first.clone().into(), later: later.clone().into() };
        assert_eq!(check_holds(&[first, later]), [expected]);
    }

    #[test]
    fn writes_of_a_former_holder_are_found() {
        let write = |token, revision| GuardedWrite { token, revision };
        assert_eq!(check_guarded_writes(&[write(7, 12), write(5, 8), write(5, 9)]), []);
        let (earlier, later) = (write(7, 10), write(5, 11));
        let expected = Violation::MixedWrites { earlier, later };
        assert_eq!(check_guarded_writes(&[later, write(5, 8), earlier]), [expected]);
    }
}
