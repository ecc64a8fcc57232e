//! The `OpenAPI` document of the gateway.
//!
//! It is a file of the repository, so that it can be read without a server. A test generates it from the table of
//! routes and the `.proto` files, and compares it with the file.

/// The `OpenAPI` document of all routes, as JSON.
pub fn document() -> &'static str {
    include_str!("../../../../docs/openapi.json")
}

#[cfg(test)]
mod generate;
