//! `mooseng-s3 up`: runs the manual's commands for a broker and an export. They find the credential of `mooseng up`.

use mooseng_core::identity::Role;
use mooseng_fs::{Connection, process};
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{Token, random_bytes, redeem};
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;
use tokio::process::Command;

/// That of the broker, and of the export.
const NAME: &str = "local-s3";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the broker's connection, and the keys as lines for a shell. They are the same at each start.
pub(crate) async fn prepare(
    env: &RealEnv,
    servers: &[String],
) -> Result<(Connection, String), Box<dyn Error>> {
    let user = process::own_caller();
    let printed = mooseng(&format!("token create broker/{NAME}"), servers).await?;
    let token = printed.split_whitespace().find_map(|word| word.parse::<Token>().ok());
    let token = token.ok_or("mooseng has printed no token; use the one of this version")?;
    let grant =
        format!("export create {NAME} / rw squash=all uid={} gid={} --broker {NAME}", user.uid, user.gid);
    mooseng(&grant, servers).await?;
    let variables = mooseng(&format!("export keys {NAME}"), servers).await?;

    let nonce = random_bytes(&mut env.rng("nonce", 0));
    let credential = redeem(env, &token, nonce, Some(Role::Broker), TIMEOUT).await?.credential;
    let connection = Connection::from_credential(env, &credential, token.servers).await?;
    Ok((connection, format!("{variables}export AWS_DEFAULT_REGION=us-east-1\n")))
}

/// Runs the `mooseng` beside this program, or else that of the path, and returns its output.
async fn mooseng(words: &str, servers: &[String]) -> Result<String, String> {
    let beside = std::env::current_exe().map(|own| own.with_file_name("mooseng"));
    let mut command =
        Command::new(beside.ok().filter(|path| path.exists()).unwrap_or(PathBuf::from("mooseng")));
    command.args(words.split(' '));
    if !servers.is_empty() {
        command.args(["--metadata", &servers.join(",")]);
    }
    let output = command.output().await.map_err(|error| format!("mooseng: {error}; add it to the path"))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`mooseng {words}`: {}", message.trim().trim_start_matches("error: ")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
