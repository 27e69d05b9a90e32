//! Tests of the container image and the generated reference pages.

mod image;
mod reference;
