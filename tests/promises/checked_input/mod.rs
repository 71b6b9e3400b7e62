//! Promise 2: what is loaded has been checked.
