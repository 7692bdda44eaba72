//! Tidying up: what still counts of the oldest file is written anew behind all else, then the file
//! goes.

use std::io;

use super::record;
use super::scan::{Found, Scan};
use super::{FILE, Journal, Rows};

/// Bytes that one step reads at least: about a millisecond.
const STEP: u64 = FILE / 32;

/// Bytes that may be there beside twice of what counts.
const SLACK: u64 = 2 * FILE;

/// The oldest file, while it is read again.
pub(super) struct Tidying {
    scan: Scan,
    /// Damage in it is known, and passed over.
    is_flawed: bool,
}

impl<R: Rows> Journal<R> {
    /// Tidies up a little, if there is anything to tidy; says whether there may be more. It reads twice
    /// as much as was written meanwhile, so that files cannot grow faster than they go.
    pub(crate) fn tidy(&mut self) -> io::Result<bool> {
        let most = STEP.max(2 * std::mem::take(&mut self.written));
        let tidying = match self.tidying.take() {
            Some(tidying) => tidying,
            None if !self.is_wasteful() => return Ok(false),
            None => self.oldest(false)?.ok_or_else(|| self.damaged())?,
        };
        self.tidying = self.step(tidying, most)?;
        Ok(true)
    }

    fn is_wasteful(&self) -> bool {
        !self.older.is_empty() && self.length() > 2 * self.counted.bytes + SLACK
    }

    /// Writes anew all that counts of the files that are complete, passing over what is damaged.
    pub(super) fn renew(&mut self, moves: &dyn Fn()) -> io::Result<()> {
        for _ in 0..self.older.len() {
            let mut tidying = self.oldest(true)?;
            if tidying.is_none() {
                self.drop_oldest()?;
            }
            while let Some(some) = tidying {
                moves();
                tidying = self.step(some, STEP)?;
            }
        }
        Ok(())
    }

    fn oldest(&self, is_flawed: bool) -> io::Result<Option<Tidying>> {
        let Some(oldest) = self.older.front() else {
            return Ok(None);
        };
        let scan = Scan::open(&self.path(oldest.number))?;
        Ok(scan.map(|scan| Tidying { scan, is_flawed }))
    }

    fn step(&mut self, mut tidying: Tidying, most: u64) -> io::Result<Option<Tidying>> {
        let file = self.older.front().map_or(0, |oldest| oldest.number);
        let scan = &mut tidying.scan;
        let until = scan.begin() + most;
        let start = self.begin()?;
        let mut is_over = false;
        while !is_over && scan.begin() < until {
            match scan.next()? {
                Found::Record => {
                    for (write, place) in scan.writes(file) {
                        if write.value.is_some() && self.counted.rows.counts(write, place) {
                            let place = self.put(write)?;
                            self.counted.rows.moved(write, place);
                        }
                    }
                }
                Found::End => is_over = true,
                _ if !tidying.is_flawed => return Err(self.damaged()),
                Found::Cut => is_over = true,
                Found::Damaged => scan.skip(),
            }
        }
        record::end(&mut self.pending, start);
        if !is_over {
            return Ok(Some(tidying));
        }
        self.drop_oldest()?;
        Ok(None)
    }

    /// The oldest file goes once all is synced that was written so far.
    fn drop_oldest(&mut self) -> io::Result<()> {
        self.flush()?;
        if let Some(oldest) = self.older.pop_front() {
            self.syncer.remove(self.path(oldest.number));
        }
        Ok(())
    }

    /// What was whole when it was written or opened is not any more.
    fn damaged(&self) -> io::Error {
        let oldest = self.older.front().map(|oldest| self.path(oldest.number));
        io::Error::other(format!(
            "{} is damaged",
            oldest.unwrap_or_default().display()
        ))
    }
}
