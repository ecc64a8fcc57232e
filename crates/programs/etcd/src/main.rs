//! The server program: reads the configuration, sets up the log, runs a member.

#[cfg(target_os = "linux")]
mod allocator;
mod gateway;
mod grpc_proxy;
#[cfg(target_os = "linux")]
mod heap_tuning;
#[cfg(test)]
mod manual;
mod member;
#[cfg(target_os = "linux")]
mod memory_lock;
mod restart;
#[cfg(target_os = "linux")]
mod small_memory;
mod stop_request;
mod welcome;

use std::io::Write;
use std::process::ExitCode;

use retcd_command_line::termination;
use retcd_config::logging;
use retcd_config::{self as config, Command, Config, Sources, help};
use retcd_net::descriptors;
use retcd_ports::signal;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    retcd_api::set_build(env!("RETCD_BUILD"));
    // What Go's runtime does before every program.
    termination::install();
    signal::catch_harmless();
    descriptors::raise_limit();
    retcd_net::dns::install();
    let sources = Sources::of_process();
    match sources.arguments.first().map(String::as_str) {
        Some("gateway") => return gateway::run(&sources.arguments[1..]),
        Some("grpc-proxy") => return grpc_proxy::run(&sources.arguments),
        _ => {}
    }
    match config::load(&sources) {
        Ok(Command::Print(text)) => print(&text),
        Ok(Command::Run(config)) => run(*config),
        Err(error) if error.is_usage() => {
            print_error(&format!("{error}\n{}", help::USAGE));
            ExitCode::from(error.exit_code())
        }
        Err(error) => {
            log_with_defaults();
            if matches!(error, config::Error::ShadowedVariable(_)) {
                tracing::error!(target: logging::FATAL, "{error}");
            } else {
                tracing::warn!(error = %error, "failed to verify flags");
            }
            ExitCode::from(error.exit_code())
        }
    }
}

/// Runs the member until a signal ends it.
fn run(config: Config) -> ExitCode {
    #[cfg(target_os = "linux")]
    if config.is_arbiter {
        small_memory::prefer(&config);
    } else {
        heap_tuning::start(&config);
    }
    if let Err(error) = logging::install(&config.log) {
        log_with_defaults();
        tracing::warn!(error = %error, "failed to verify flags");
        return ExitCode::FAILURE;
    }
    log_arguments();
    config.log_warnings();
    match member::run(config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(target: logging::FATAL, error = %error, "etcd server failed");
            ExitCode::FAILURE
        }
    }
}

fn log_arguments() {
    let arguments = config::shown_arguments();
    tracing::info!(args = %logging::strings(&arguments), "Running: ");
}

/// For what goes wrong before the wanted log exists.
fn log_with_defaults() {
    // A second logger is refused; then the first one does.
    let _ = logging::install(&logging::Settings::default());
}

/// Prints help or version. A closed pipe, as behind `head`, is no failure.
fn print(text: &str) -> ExitCode {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn print_error(text: &str) {
    // Without a standard error there is still the exit code.
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}
