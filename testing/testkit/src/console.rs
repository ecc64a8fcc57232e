//! A running `etcdctl console`, and a client of it in the place of a browser.

use std::io;
use std::process::Command;

use serde_json::Value;

use crate::http::Request;
use crate::wait::Deadline;
use crate::{Process, TIMEOUT};

pub struct Console {
    pub process: Process,
    /// Host and port.
    pub address: String,
    /// The token that was used for the session.
    pub token: String,
    pub session: String,
}

impl Console {
    /// Runs a command line of `etcdctl console`, and opens a session.
    ///
    /// # Errors
    /// The last lines of a command that prints no URL, or the reason why there is no session.
    pub fn start(command: &mut Command) -> Result<Self, String> {
        let (mut process, deadline) = (Process::spawn(command), Deadline::after(TIMEOUT));
        while !process.stdout().ends_with(b"\n") {
            if process.ended().is_some() || deadline.has_passed() {
                return Err(process.last_lines(3));
            }
            std::thread::sleep(deadline.pause());
        }
        let url = String::from_utf8_lossy(&process.stdout()).trim().replace("http://", "");
        let (address, token) = url.split_once("/console/#token=").ok_or_else(|| url.clone())?;
        let mut console = Console {
            process,
            address: address.into(),
            token: token.into(),
            session: token.into(),
        };
        let opened = console.post("/console/session", &Value::Null)?;
        console.session = opened["session"].as_str().unwrap_or_default().into();
        Ok(console)
    }

    /// Calls a path below `/v3/`.
    ///
    /// # Errors
    /// The status and the body of a response other than 200.
    pub fn call(&self, path: &str, request: &Value) -> Result<Value, String> {
        self.post(&format!("/v3/{path}"), request)
    }

    pub fn post(&self, path: &str, request: &Value) -> Result<Value, String> {
        let headers = format!("Host: {}\r\nAuthorization: {}\r\n", self.address, self.session);
        match self
            .send("POST", path, &headers, &request.to_string())
            .map_err(|error| error.to_string())?
        {
            (200, body) => serde_json::from_str(&body).map_err(|error| format!("{error}: {body}")),
            (status, body) => Err(format!("{status} {body}")),
        }
    }

    /// Returns the status and the body. Each line of `headers` ends with CRLF.
    pub fn send(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> io::Result<(u16, String)> {
        let request = Request { method, path, headers, body, timeout: TIMEOUT };
        request.send(&self.address).map(|response| (response.status, response.body))
    }
}
