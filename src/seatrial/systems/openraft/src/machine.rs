//! The state machine: registers in memory, and their last snapshot in a file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::{fmt, fs, io};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, StoredMembership};
use serde::{Deserialize, Serialize};

use crate::{files, Types};

/// A change of one register. Its result is whether the value was written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Set { key: String, value: String },
    CompareAndSet { key: String, old: Option<String>, value: String },
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Registers {
    pub meta: SnapshotMetaOf<Types>,
    pub values: BTreeMap<String, String>,
}

impl Registers {
    fn execute(&mut self, command: Command) -> bool {
        match command {
            Command::CompareAndSet { key, old, .. } if self.values.get(&key) != old.as_ref() => false,
            Command::Set { key, value } | Command::CompareAndSet { key, value, .. } => {
                self.values.insert(key, value);
                true
            }
        }
    }

    pub fn digest(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        std::hash::Hash::hash(&self.values, &mut hasher);
        hasher.finalize()
    }

    pub fn into_snapshot(self) -> SnapshotOf<Types, Self> {
        Snapshot { meta: self.meta.clone(), snapshot: self }
    }
}

#[derive(Clone)]
pub struct Machine {
    path: PathBuf,
    pub registers: Arc<Mutex<Registers>>,
}

impl Machine {
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let machine = Self { path, registers: Arc::default() };
        *machine.registers.lock().unwrap() = machine.stored()?.unwrap_or_default();
        Ok(machine)
    }

    pub fn get(&self, key: &str) -> Option<String> {
        self.registers.lock().unwrap().values.get(key).cloned()
    }

    fn stored(&self) -> io::Result<Option<Registers>> {
        if !self.path.try_exists()? {
            return Ok(None);
        }
        files::decode(&fs::read(&self.path)?).map(Some).ok_or_else(|| io::Error::other("the snapshot is corrupt"))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Registers;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Registers>> {
        let registers = self.registers.lock().unwrap();
        files::replace(&self.path, &files::encode(&*registers))?;
        Ok(registers.clone().into_snapshot())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Registers;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.registers.lock().unwrap().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut registers = self.registers.lock().unwrap();
            registers.meta.last_log_id = Some(entry.log_id);
            let is_written = match entry.payload {
                EntryPayload::Blank => false,
                EntryPayload::Normal(command) => registers.execute(command),
                EntryPayload::Membership(members) => {
                    registers.meta.last_membership = StoredMembership::new(Some(entry.log_id), members);
                    false
                }
            };
            if let Some(responder) = responder {
                responder.send(is_written);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, snapshot: Registers) -> io::Result<()> {
        let mut registers = self.registers.lock().unwrap();
        files::replace(&self.path, &files::encode(&snapshot))?;
        *registers = snapshot;
        eprintln!("installed a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Registers>>> {
        Ok(self.stored()?.map(Registers::into_snapshot))
    }
}
