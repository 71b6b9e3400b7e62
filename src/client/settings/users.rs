//! The `users` command, which lists the users and changes those that are stored in the cluster.
//!
//! Passwords and tokens are generated and hashed in the client, so only hashes leave this machine.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{secrets, settings_call};
use crate::client::answers;
use crate::client::connection::first_line;
use crate::client::failure::{Failure, Status};
use crate::client::node::write_aligned;
use crate::client::output::screen::message;
use crate::client::session::Session;
use crate::client::terminal::warn;
use crate::common::auth::{NewSecret, hash_chosen};
use crate::common::os::fs::File;
use crate::common::settings::routes::{ChangedUser, ListedUser, UserList, UserRequest};
use crate::common::util::advice::advice;

const DETAILS: &str = "\
A change applies to all members without a restart. add, password and token print the new secret,
which cannot be shown again. The first user must be an administrator, and from then on every client
must log in. The user * stands for everybody.

  (umask 077; quorlite users add admin --perms all > admin.password)
  quorlite -u admin --password-file admin.password users add app --perms query,execute
  quorlite users password app --new-password-file chosen.txt
  quorlite users token app
  quorlite users perms app query
  quorlite users remove app";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum UserAction {
    List,
    Add,
    Password,
    Token,
    Perms,
    Remove,
}

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct UsersCommand {
    /// list, add, password, token, perms or remove
    #[arg(value_enum, default_value = "list", hide_possible_values = true)]
    action: UserAction,
    /// The user's name
    name: Option<String>,
    /// The same as --perms
    #[arg(value_name = "PERMS", conflicts_with = "perms")]
    listed_perms: Option<String>,
    /// For add and perms: all permissions of the user, such as query,execute; '' for none
    #[arg(long, value_name = "PERMS")]
    perms: Vec<String>,
    /// For add and password: read the password from the first line of this file; - is standard
    /// input
    #[arg(long, value_name = "FILE|-")]
    new_password_file: Option<PathBuf>,
    /// For token: revoke all tokens, or all but the newest, instead of creating one
    #[arg(long, value_name = "all|old", value_parser = ["all", "old"], hide_possible_values = true)]
    revoke: Option<String>,
    /// For remove: let the -auth files define this user from now on
    #[arg(long)]
    use_file: bool,
    /// Allow changing a user that a node joins as
    #[arg(long)]
    force: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl UsersCommand {
    pub(crate) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        self.check()?;
        let (method, route) = match self.action {
            UserAction::List => return self.show(session),
            UserAction::Add => ("POST", "users"),
            UserAction::Password => ("POST", "users/password"),
            UserAction::Token if self.revoke.is_some() => ("DELETE", "users/token"),
            UserAction::Token => ("POST", "users/token"),
            UserAction::Perms => ("POST", "users/perms"),
            UserAction::Remove => ("DELETE", "users"),
        };
        let (body, secret) = self.request()?;
        match settings_call::change(method, route, &json!(body), session) {
            Ok(answer) => self.report(answer, secret, session),
            // The outcome is unknown, so print the secret anyway. An administrator who has changed
            // their own password would be locked out without it.
            Err(failure) if failure.status == Status::Unknown && secret.is_some() => {
                let note = "the printed secret works only if the change was made: try it";
                let (username, warnings) = (body.username, vec![note.to_owned()]);
                let answer = ChangedUser { username, warnings, ..ChangedUser::default() };
                self.report(json!(answer), secret, session)?;
                Err(failure)
            }
            Err(failure) => Err(failure),
        }
    }

    fn check(&self) -> Result<(), Failure> {
        use UserAction::{Add, List, Password, Perms, Token};
        let action = self.action;
        let reason = if self.name.is_some() && action == List {
            "list takes no name: it shows all users"
        } else if self.name.is_none() && action != List {
            "this action needs the name of a user"
        } else if self.permissions().is_none() && matches!(action, Add | Perms) {
            "this action needs permissions, such as --perms query,execute"
        } else if self.listed_perms.is_some() && action == Password {
            "a password cannot be an argument, because other users can see arguments: use \
             --new-password-file"
        } else if self.permissions().is_some() && !matches!(action, Add | Perms) {
            "only add and perms take permissions"
        } else if self.new_password_file.is_some() && !matches!(action, Add | Password) {
            "--new-password-file is for add and password"
        } else if self.revoke.is_some() && action != Token {
            "--revoke is for token"
        } else if self.use_file && action != UserAction::Remove {
            "--use-file is for remove"
        } else if self.force && matches!(action, List | Token) {
            "--force is for add, password, perms and remove"
        } else {
            return Ok(());
        };
        Err(Failure::usage(reason))
    }

    fn permissions(&self) -> Option<Vec<String>> {
        let mut lists = self.perms.iter().chain(&self.listed_perms).peekable();
        lists.peek()?;
        let words = lists.flat_map(|list| list.split([',', ' '])).filter(|word| !word.is_empty());
        Some(words.map(str::to_owned).collect())
    }

    /// Returns the request body, and the secret if one was generated.
    fn request(&self) -> Result<(UserRequest, Option<String>), Failure> {
        let mut body = UserRequest {
            username: self.name.clone().unwrap_or_default(),
            perms: self.permissions(),
            use_file: self.use_file,
            force: self.force,
            ..UserRequest::default()
        };
        if let Some(which) = &self.revoke {
            body.keep_newest = which == "old";
            return Ok((body, None));
        }
        if let Some(path) = &self.new_password_file {
            let hash = hash_chosen(&read_password(path)?);
            body.hash = Some(hash.map_err(|error| Failure::usage(error.to_string()))?);
            return Ok((body, None));
        }
        let secret = match self.action {
            UserAction::Add | UserAction::Password => NewSecret::password(),
            UserAction::Token => NewSecret::token(),
            UserAction::List | UserAction::Perms | UserAction::Remove => return Ok((body, None)),
        };
        body.hash = Some(secret.hash);
        Ok((body, Some(secret.text)))
    }

    /// Prints the warnings and the new secret, or with `--json` the response including the secret.
    fn report(
        &self,
        mut answer: Value,
        secret: Option<String>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        // The secret must be printed even if the response cannot be parsed.
        let ChangedUser { warnings, is_first, .. } = answers::read(&answer).unwrap_or_default();
        warnings.iter().map(message).for_each(warn);
        let name = self.name.as_deref().unwrap_or("NAME");
        if is_first {
            let login = advice!("-u {} --password-file FILE", name);
            warn(format!(
                "from now on, every client must log in, health checks too. Keep the password in a \
                 file that only you can read, and add this to each command: {login}"
            ));
        }
        let field = if self.action == UserAction::Token { "token" } else { "password" };
        let fields = answer.as_object_mut().ok_or_else(Failure::not_of_this_api)?;
        fields.extend(secret.iter().map(|secret| (field.to_owned(), json!(secret))));
        let Some(line) = (if self.json { Some(answer.to_string()) } else { secret }) else {
            return Ok(());
        };
        let printed = writeln!(session.output, "{line}").and_then(|()| session.output.flush());
        printed.map_err(|error| {
            // No other user could replace the first administrator's password.
            if is_first {
                return Failure::local_file(format!(
                    "the user was added, but standard output failed: {error}. The result is {line}"
                ));
            }
            let again = session.client.settings().with_connection_options(advice!(
                "quorlite users {} {}",
                field,
                name
            ));
            Failure::local_file(format!(
                "the change was sent, but its result cannot be printed: {error}. If that has lost \
                 a new {field}, make another with {again}"
            ))
        })
    }

    fn show(&self, session: &mut Session) -> Result<(), Failure> {
        let answer = settings_call::get("users", session)?;
        if self.json {
            return Ok(writeln!(session.output, "{answer}")?);
        }
        let mut rows = vec![["NAME", "PERMS", "TOKENS", "FROM"].map(str::to_owned).to_vec()];
        let UserList { users, .. } = answers::read(&answer)?;
        for ListedUser { username, perms, tokens, source } in users {
            let perms = if perms.is_empty() { "-".to_owned() } else { perms.join(",") };
            rows.push([username, perms, tokens.to_string(), source].map(message).to_vec());
        }
        write_aligned(&mut session.output, &rows)
    }
}

fn read_password(path: &Path) -> Result<String, Failure> {
    if path == Path::new("-") {
        return secrets::read_new_password();
    }
    let read = File::open(path).and_then(first_line);
    read.map_err(|error| Failure::unreadable(path.display(), &error))
}
