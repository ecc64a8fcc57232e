//! `console`: serves the web console on loopback.

use std::net::Ipv4Addr;

use retcd_api::certificates::Certificate;
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation};
use retcd_go_format::os_error;
use tokio::net::TcpListener;

use super::access::no_arguments;
use crate::console::{Cluster, Console};
use crate::diagnosis::Denial;
use crate::failure;
use crate::handshake::read_certificates;
use crate::interrupts::Interrupts;
use crate::print::write_out;
use crate::session::Session;

pub(super) const COMMAND: Command = Command {
    operands: "[options]",
    short: "Serves the web console on localhost",
    long: "Serves the web console on localhost.\n\n\
           The console uses etcdctl's endpoints, certificates and login. One endpoint is enough: it finds the other \
           etcd or retcd members, and keeps working when one fails.\n\n\
           It listens on 127.0.0.1 and prints a URL with a token that admits one browser. After each use it prints a \
           new one. Ctrl-C stops it.",
    flags: &[
        Flag::int("port", "port to listen on (0 means any free port)"),
        Flag::bool("edit", "allow changes of keys, leases, members and alarms"),
    ],
    ..Command::new("console", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "console command does not accept any arguments")?;
    let port = u16::try_from(invocation.flags.int("port"))
        .map_err(|_| Failure::bad_args("--port must be between 0 and 65535"))?;
    let session = Session::open(invocation)?;
    session.printer.simple_only()?;
    session.block_on(tokio::task::LocalSet::new().run_until(async {
        let cannot_listen = |error| {
            Failure::new(
                Exit::Error,
                format!("cannot listen on 127.0.0.1:{port}: {}", os_error(&error)),
            )
        };
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(cannot_listen)?;
        let port = listener.local_addr().map_err(cannot_listen)?.port();
        let cluster =
            Cluster::connect(session.connector()).await.map_err(|error| refused(&error))?;
        let mut console =
            Console::new(port, cluster.clone(), user(&session), invocation.flags.bool("edit"));
        Box::pin(console.read_label()).await;
        let mut interrupts = Interrupts::listen()?;
        eprintln!("Open this URL in a browser. It works once. Ctrl-C stops the console.");
        write_out(format!("{}\n", console.url()).as_bytes())?;
        tokio::select! {
            () = console.serve(listener) => {}
            error = cluster.follow() => return Err(refused(&error)),
            () = interrupts.next() => {}
        }
        Ok(())
    }))
}

fn refused(error: &retcd_client::Error) -> Failure {
    let failure = failure::request_with(Exit::BadConnection, error);
    match Denial::of(error) {
        Some(denial) => failure.with_cause(Some(denial.explain("pass another --user or --cert"))),
        None => failure,
    }
}

/// The user as whom members see this client while authentication is on. Unknown for `--auth-jwt-token`.
pub(super) fn user(session: &Session) -> Option<String> {
    let connector = session.connector();
    if connector.has_secret {
        return session.user().map(str::to_owned);
    }
    let chain = read_certificates(&connector.security.cert).ok()?;
    Some(Certificate::read(chain.first()?)?.names.common_name).filter(|name| !name.is_empty())
}
