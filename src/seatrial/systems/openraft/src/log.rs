//! The Raft log and the vote, in one file of checksummed lines. Each line is synced before the next is written.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftLogReader};
use serde::{Deserialize, Serialize};

use crate::{files, Types};

#[derive(Serialize, Deserialize)]
enum Record {
    Vote(VoteOf<Types>),
    Append(Vec<EntryOf<Types>>),
    TruncateFrom(u64),
    Purge(LogIdOf<Types>),
}

#[derive(Default)]
struct Contents {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: BTreeMap<u64, EntryOf<Types>>,
}

impl Contents {
    fn apply(&mut self, record: Record) {
        match record {
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Append(entries) => self.entries.extend(entries.into_iter().map(|e| (e.log_id.index, e))),
            Record::TruncateFrom(index) => self.entries.retain(|&other, _| other < index),
            Record::Purge(last) => {
                self.entries.retain(|&index, _| index > last.index);
                self.purged = Some(last);
            }
        }
    }

    /// Replaces the file by one that holds only these contents, and opens it for appending.
    fn rewrite(&self, path: &Path) -> io::Result<File> {
        let entries = Record::Append(self.entries.values().cloned().collect());
        let records = [self.vote.map(Record::Vote), self.purged.map(Record::Purge), Some(entries)];
        files::replace(path, &records.iter().flatten().flat_map(files::encode).collect::<Vec<_>>())?;
        File::options().append(true).open(path)
    }
}

#[derive(Clone)]
pub struct Log {
    path: PathBuf,
    state: Arc<Mutex<(Contents, File)>>,
}

impl Log {
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let bytes = if path.try_exists()? { fs::read(&path)? } else { Vec::new() };
        let mut lines = bytes.split_inclusive(|&byte| byte == b'\n');
        let mut contents = Contents::default();
        lines.by_ref().map_while(files::decode).for_each(|record| contents.apply(record));
        // A crash can tear only the last record.
        if lines.any(|line| files::decode::<Record>(line).is_some()) {
            return Err(io::Error::other("the log is corrupt"));
        }
        let file = contents.rewrite(&path)?;
        Ok(Self { path, state: Arc::new(Mutex::new((contents, file))) })
    }

    /// Returns the term of the stored vote.
    pub fn term(&self) -> u64 {
        self.state.lock().unwrap().0.vote.map_or(0, |vote| vote.leader_id.term)
    }

    fn write(&self, record: Record) -> io::Result<()> {
        let (contents, file) = &mut *self.state.lock().unwrap();
        file.write_all(&files::encode(&record))?;
        file.sync_data()?;
        contents.apply(record);
        Ok(())
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        Ok(self.state.lock().unwrap().0.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.state.lock().unwrap().0.vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let (contents, _) = &*self.state.lock().unwrap();
        let last = contents.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: contents.purged, last_log_id: last.or(contents.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.write(Record::Vote(*vote))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        self.write(Record::Append(entries.into_iter().collect()))?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.write(Record::TruncateFrom(last.map_or(0, |id| id.index + 1)))
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let (contents, file) = &mut *self.state.lock().unwrap();
        contents.apply(Record::Purge(last));
        *file = contents.rewrite(&self.path)?;
        Ok(())
    }
}
