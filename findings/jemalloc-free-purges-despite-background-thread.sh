#!/usr/bin/env bash
# jemalloc 5.3.0: with background threads and a dirty decay time of ten minutes, free() of a small
# object can still return megabytes to the kernel on the calling thread. That happens when adjacent
# free slabs merge into a range of at least oversize_threshold (8 MiB), although no allocation was
# ever that large. Raising arena.<i>.oversize_threshold leaves the pages to the background thread.
#
# Output, after freeing 56 MiB in objects of 448 bytes, whose slabs have seven pages:
#   default: purged during free()
#   raised: nothing purged
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/env" --channel conda-forge jemalloc=5.3.0 >&2
cat >"$folder/test.c" <<'EOF'
#include <jemalloc/jemalloc.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#define COUNT (128 * 1024)
static void *objects[COUNT];

static uint64_t purged_pages(void) {
    uint64_t epoch = 1, pages = 0;
    size_t size = sizeof pages;
    mallctl("epoch", NULL, NULL, &epoch, sizeof epoch);
    if (mallctl("stats.arenas.0.dirty_purged", &pages, &size, NULL, 0)) exit(2);
    return pages;
}

int main(int argc, char **argv) {
    size_t never = SIZE_MAX;
    if (!strcmp(argv[1], "raised") && mallctl("arena.0.oversize_threshold", NULL, NULL, &never, sizeof never))
        return 2;
    for (int i = 0; i < COUNT; i++) objects[i] = memset(mallocx(448, 0), 1, 448);
    uint64_t before = purged_pages();
    for (int i = 0; i < COUNT; i++) dallocx(objects[i], 0);
    uint64_t pages = purged_pages() - before;
    printf("%s: %s\n", argv[1], pages >= 2048 ? "purged during free()" : pages ? "some purged" : "nothing purged");
    return 0;
}
EOF
cc -o "$folder/test" "$folder/test.c" -I"$folder/env/include" -L"$folder/env/lib" -ljemalloc -Wl,-rpath,"$folder/env/lib"
export MALLOC_CONF=background_thread:true,dirty_decay_ms:600000
for setting in default raised; do "$folder/test" "$setting"; done | tee "$folder/seen"
if [[ $(<"$folder/seen") == $'default: purged during free()\nraised: nothing purged' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
