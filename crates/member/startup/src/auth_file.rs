//! Validation of `--auth-file`: its users must be able to administer the cluster.

use std::path::Path;

use retcd_config::Config;
use retcd_state_machine::auth::ROOT;
use retcd_tokens::auth_file::{AuthFile, User};

/// Why the file cannot enable authentication.
#[derive(Debug, thiserror::Error)]
#[error("--auth-file: {0}")]
pub struct InvalidFile(String);

/// Checks the file before the member starts.
pub fn check(config: &Config) -> Result<(), InvalidFile> {
    config.auth_file.as_deref().map(|path| read(path, config)).transpose().map(drop)
}

/// Reads and validates the file.
pub fn read(path: &Path, config: &Config) -> Result<AuthFile, InvalidFile> {
    let file = AuthFile::read(path).map_err(|error| InvalidFile(error.to_string()))?;
    let is_root = |user: &&User| user.roles.iter().any(|role| role == ROOT);
    let can_administer = config.client_security.tls.client_cert_auth
        || file.users.iter().filter(is_root).any(|user| user.password.is_some());
    let problem = if file.is_enabled == Some(false) {
        "\"enabled\" must not be false".to_owned()
    } else if file.users.iter().all(|user| user.name != ROOT) {
        "authentication needs the user root".to_owned()
    } else if let Some((user, role)) = file.missing_role(&[]) {
        format!("user {user:?}: there is no role {role:?}")
    } else if !can_administer {
        "no administrator could log in: give root a \"passwordFile\", or use --client-cert-auth"
            .to_owned()
    } else {
        return Ok(file);
    };
    Err(InvalidFile(format!("{}: {problem}", path.display())))
}
