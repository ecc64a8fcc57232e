//! The line with which a member greets whoever started it on a terminal, where the log says much and this nowhere.

use std::io::{IsTerminal, Write};

use retcd_config::Config;
use retcd_console::Mode;
use retcd_net::{Url, UrlList};

/// Says where clients and the console are, if the standard error is a terminal of a user: programs that read
/// the log from a terminal of their own, and expect JSON, name no kind of terminal.
pub(crate) fn print(config: &Config) {
    let mut stderr = std::io::stderr();
    let has_kind = std::env::var_os("TERM").is_some_and(|kind| !kind.is_empty() && kind != "dumb");
    if has_kind && stderr.is_terminal() {
        let clients = &config.advertise_client_urls;
        let has_console = config.console.mode != Mode::Off && config.enable_grpc_gateway;
        let pages = config.listen_client_http_urls.iter().chain(clients.iter()).next();
        let line = line(clients, pages.filter(|_| has_console));
        // Whoever has closed the terminal does not read it.
        let _ = writeln!(stderr, "{line}");
    }
}

/// `pages`: the URL that serves the console, if there is one.
fn line(clients: &UrlList, pages: Option<&Url>) -> String {
    let clients = clients.to_strings().join(",");
    match pages {
        Some(url) => {
            format!("etcd is ready for clients at {clients}; its console is at {url}/console/")
        }
        None => format!("etcd is ready for clients at {clients}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_names_the_console_if_there_is_one() {
        let url = Url::parse("http://localhost:2379").unwrap();
        let urls = UrlList::from_iter([url.clone()]);
        assert_eq!(line(&urls, None), "etcd is ready for clients at http://localhost:2379");
        assert_eq!(
            line(&urls, Some(&url)),
            "etcd is ready for clients at http://localhost:2379; its console is at http://localhost:2379/console/"
        );
    }
}
