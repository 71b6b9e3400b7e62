//! Promise 3: if the backup probes (`doctor`, `backups sync`, `/readyz?backup_max_age` and others)
//! report success, the data can be restored.

mod damage;
mod disks;
mod other_runs;
mod protected_file;
mod rivals;
