//! What the peer transport calls to transfer a database between members.

mod checked_receiver;
mod member_files;

pub(crate) use checked_receiver::CheckedReceiver;
pub(crate) use member_files::MemberFiles;
