//! The login to a server.

use std::path::PathBuf;

use crate::node::redis::wire::Command;

/// A user, a password and a database: what a client says first on a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Login {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// A file with the password, which may change while the program runs.
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) database: u32,
    /// True if the client must not ask for RESP3.
    pub(crate) is_resp2: bool,
}

impl Login {
    /// The commands of the login. With `has_pushes`, the server may notify the client (RESP3).
    pub(crate) fn commands(&self, has_pushes: bool) -> Vec<Command> {
        let user = self.user.as_deref().unwrap_or("default");
        let greeting = match (&self.password, has_pushes) {
            (Some(password), true) => {
                Some(Command::new("HELLO").number(3).arg("AUTH").arg(user).arg(password))
            }
            (None, true) => Some(Command::new("HELLO").number(3)),
            // Servers before Redis 6 have no users.
            (Some(password), false) if user == "default" => Some(Command::new("AUTH").arg(password)),
            (Some(password), false) => Some(Command::new("AUTH").arg(user).arg(password)),
            (None, false) => None,
        };
        let select = (self.database != 0).then(|| Command::new("SELECT").number(self.database.into()));
        greeting.into_iter().chain(select).collect()
    }
}
