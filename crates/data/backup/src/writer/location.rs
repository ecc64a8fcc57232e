//! Decides whether the location is still the one where the backup was.

use super::heads::Heads;
use super::{Member, Writer};
use crate::Error;
use crate::names::Position;
use crate::place::{self, Content, Known, Sight, Verdict};

impl<M: Member> Writer<M> {
    /// Decides whether the backup may go on at what is at the place now.
    pub(super) async fn enter(&mut self, sight: Sight) -> Result<(), Error> {
        // Then this member knows what the cluster remembers.
        if !self.member.catch_up().await {
            return Err(Error::Behind);
        }
        let (store, content) = if sight.is_missing() {
            (None, Content::Nothing)
        } else {
            let store = self.place.open(false)?;
            let content = place::content(&store, self.settings.identity.cluster_id).await?;
            (Some(store), content)
        };
        let memory = self.member.memory();
        let known = Known {
            had_copy: memory.has_copy,
            is_running: self.has_seen,
            was_mounted: self.was_mounted || memory.was_mounted,
        };
        if self.sight != Some(sight) {
            self.leave();
        }
        let location = self.place.location().to_owned();
        match place::judge(sight, content, known) {
            Verdict::Expected => {}
            Verdict::Emptied => {
                if !self.has_lost {
                    tracing::warn!(
                        location,
                        "the backup is gone; a new copy of the database follows"
                    );
                }
                self.has_lost = true;
                // A member that does not write learns from the others how far they are.
                if self.resumes {
                    self.tail.note_stored(Position::default());
                }
            }
            Verdict::NotMounted => {
                self.leave();
                return Err(Error::NotMounted { location });
            }
            Verdict::Unknown => {
                self.leave();
                return Err(Error::Gone { location });
            }
        }
        if content == Content::Backup {
            self.note_seen(sight);
        }
        self.is_invited = content == Content::Invitation;
        (self.sight, self.store) = (Some(sight), store);
        Ok(())
    }

    /// The backup is at the place.
    pub(super) fn note_seen(&mut self, sight: Sight) {
        self.has_seen = true;
        self.was_mounted = sight.is_mounted();
    }

    /// Forgets the place. Nothing more is written there.
    fn leave(&mut self) {
        self.resumes |= self.stored.is_some();
        self.give_up_copying();
        self.heads = Heads::default();
        (self.tidying, self.inspecting) = (None, None);
        (self.sight, self.store, self.stored, self.history) = (None, None, None, None);
    }
}
