//! Clients. Each kind has a prefix of its own, so that each check knows who has written its keys.
//!
//! | prefix | written by | checked by |
//! |---|---|---|
//! | `kept/` | bulk writes and the background writer, each key once | the [`Ledger`] |
//! | `registers/` | background clients that compete for a few keys | `retcd_checkers`, for linearizability |
//! | `app/` | random requests | hashes, and a fingerprint that no other step may change |
//! | `few/`, `metered/` | clients that try to exceed a limit | the step that sets the limit |
//! | `timeline/` | the steps of restore stories | their checkpoints |

mod background;
mod bulk;
mod ledger;
mod registers;
mod requests;

pub(super) use background::Background;
pub(super) use ledger::{Ledger, MARKER};
pub(super) use requests::{APP_PREFIX, User};

/// Has a limit of [`FEW_KEYS`] keys in some stories.
pub(super) const FEW_PREFIX: &str = "few/";
pub(super) const FEW_KEYS: i64 = 5;

fn revision_of(header: Option<retcd_client::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}
