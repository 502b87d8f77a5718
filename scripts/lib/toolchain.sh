# shellcheck shell=bash
# The toolchain of packages: conda-forge's GCC with a glibc 2.28 sysroot, so that the binaries do not depend on the machine
# that builds them (docs/internals/adr/0091). Source scripts/env.sh first, and then call select_architecture.
# shellcheck disable=SC2034 # the scripts that source this file use its variables

OLDEST_GLIBC=2.28
GCC_AMD64=16.2
# GCC 16 is untested for arm64.
GCC_ARM64=15.2

# Sets `arch` to Debian's name, `machine` to the kernel's, and the paths of the toolchain: [amd64|arm64], by default this machine's
select_architecture() {
    case ${1:-$(uname -m)} in
    amd64 | x86_64) arch=amd64 machine=x86_64 conda_platform=linux-64 toolchain_gcc=$GCC_AMD64 ;;
    arm64 | aarch64) arch=arm64 machine=aarch64 conda_platform=linux-aarch64 toolchain_gcc=$GCC_ARM64 ;;
    *)
        echo "pintle has no packages for the architecture ${1:-$(uname -m)}; it has them for amd64 and arm64" >&2
        exit 2
        ;;
    esac
    rust_target=$machine-unknown-linux-gnu
    toolchain=$PINTLE_TOOLS/toolchain-$arch
    tool_prefix=$toolchain/bin/$machine-conda-linux-gnu-
    sysroot=$toolchain/$machine-conda-linux-gnu/sysroot
}

is_native() { [ "$machine" = "$(uname -m)" ]; }

# scripts/setup writes this file last.
has_toolchain() { [ "$(cat "$toolchain/version" 2> /dev/null)" = "$toolchain_gcc $OLDEST_GLIBC" ]; }

# Makes `cargo build --target "$rust_target"` use the toolchain.
use_toolchain() {
    local target=${rust_target//-/_}
    export "CC_$target=${tool_prefix}gcc" "CXX_$target=${tool_prefix}g++" "AR_$target=${tool_prefix}ar"
    export "RANLIB_$target=${tool_prefix}ranlib" "BINDGEN_EXTRA_CLANG_ARGS_$target=--sysroot='$sysroot'"
    export "CARGO_TARGET_${target^^}_LINKER=$PWD/scripts/lib/static-runtime-linker" PINTLE_LINKER=${tool_prefix}gcc
    # Build scripts have another linker in a cross build. In one directory, each architecture would make the other compile everything again.
    is_native || export CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR/cross
}

# Runs a binary of the selected architecture: BINARY ARGUMENT...
run_for_architecture() {
    if is_native; then
        "$@"
    else
        "qemu-$machine" -L "$sysroot" "$@"
    fi
}
