//! Outputs of commands among the members: `spread` copies one to further members and finds it
//! there, `tend` makes up for lost copies and gives an output up with its jobs. The folder that
//! holds them is [`tiebeamd_store::blobs`].

pub mod repair;
pub mod replicate;
