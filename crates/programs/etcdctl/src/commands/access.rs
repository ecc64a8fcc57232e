//! Shared by `user` and `role`: reading names, and making a change that prints one sentence.

use retcd_api::etcdserverpb::ResponseHeader;
use retcd_client::{Client, Error};

use super::text;
use crate::print::{Done, Reply};
use crate::session::Session;
use retcd_command_line::{Failure, Invocation};

/// Makes a change and prints `sentence`.
pub(super) fn change(
    invocation: &Invocation,
    sentence: impl Into<Vec<u8>>,
    send: impl AsyncFnOnce(Client) -> Result<Option<ResponseHeader>, Error>,
) -> Result<(), Failure> {
    let session = Session::open(invocation)?;
    let header = session.call(send(session.client_without_default_timeout()))?;
    session.print(&Reply::Done(&Done { header, sentence: sentence.into() }))
}

/// The only argument; `otherwise` is the error for another number of arguments.
pub(super) fn only_name(invocation: &Invocation, otherwise: &str) -> Result<String, Failure> {
    let [name] = names(invocation, otherwise)?;
    Ok(name)
}

/// All arguments, which must be `N`.
pub(super) fn names<const N: usize>(
    invocation: &Invocation,
    otherwise: &str,
) -> Result<[String; N], Failure> {
    let args: &[Vec<u8>; N] =
        invocation.args.as_slice().try_into().map_err(|_| Failure::bad_args(otherwise))?;
    let names = args.iter().map(|arg| text(arg)).collect::<Result<Vec<_>, _>>()?;
    Ok(names.try_into().expect("as many names as arguments"))
}

/// Checks that there are no arguments.
pub(super) fn no_arguments(invocation: &Invocation, otherwise: &str) -> Result<(), Failure> {
    names::<0>(invocation, otherwise).map(|_| ())
}
