//! Converts results between JSON of any CNI version and [`AddResult`](crate::AddResult), which has the fields of the
//! newest version.

mod parse;
mod print;

#[cfg(test)]
mod tests;
