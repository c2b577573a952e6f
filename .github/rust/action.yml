name: Rust
description: Installs the version of Rust that Cargo.toml requires.
inputs:
  components:
    description: Further components, with commas between them.
  targets:
    description: Further targets, with commas between them.
runs:
  using: composite
  steps:
    - id: rust
      run: echo "version=$(scripts/rust-version)" >>"$GITHUB_OUTPUT"
      shell: bash
    - uses: dtolnay/rust-toolchain@v1
      with:
        toolchain: ${{ steps.rust.outputs.version }}
        components: ${{ inputs.components }}
        targets: ${{ inputs.targets }}
