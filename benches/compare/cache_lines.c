/*
 * A Valgrind tool that models one unbounded cache for each worker thread. cache_lines.py builds and
 * runs it.
 *
 * A *transfer* is a read of a line that another worker has changed since this one had it, or a
 * write to a line that another worker has. Other threads and the kernel are not modelled.
 *
 * The tool takes commands from the end of the file that --control names, one byte each:
 *
 *   z   Starts the model if necessary, and sets all counts to zero.
 *   p   Prints the counts to Valgrind's log, and stops the model.
 *
 * While the model runs, the clocks of the workers advance with their memory accesses. In real time,
 * every time slice and every cached check would expire within a few requests.
 */

#include "pub_tool_basics.h"
#include "pub_tool_debuginfo.h"
#include "pub_tool_hashtable.h"
#include "pub_tool_libcassert.h"
#include "pub_tool_libcbase.h"
#include "pub_tool_libcfile.h"
#include "pub_tool_libcprint.h"
#include "pub_tool_machine.h"
#include "pub_tool_mallocfree.h"
#include "pub_tool_options.h"
#include "pub_tool_tooliface.h"
#include "pub_tool_vki.h"
#include "pub_tool_vkiscnums.h"

#define LINE_BYTES 64
#define THREADS_MAX 512
#define WORKER_PREFIX "worker-"
#define NS_PER_SECOND 1000000000ULL
/* The speed of the modelled machine, summed over all workers. */
#define ACCESSES_PER_NS 4
#define ACCESSES_PER_TICK 2

typedef enum { READ, WRITE, ATOMIC } Access;

/* A bit for each worker. */
typedef ULong WorkerSet;

/* The first two fields of these structures are those of VgHashNode. */
typedef struct Line {
    struct Line *next;
    UWord number;
    WorkerSet holders;
    Bool was_written;
    /* The following are counted since the last `z`. */
    WorkerSet writers;
    ULong atomic_writes, writes, transfers;
    Addr last_writer;
} Line;

typedef struct Instruction {
    struct Instruction *next;
    UWord address;
    ULong transfers;
} Instruction;

static const HChar *control_path;
static Int control_fd;
static VgHashTable *lines, *instructions;
static WorkerSet worker_of_thread[THREADS_MAX];
static Bool is_on;
/* The running worker, or 0 while nothing is modelled. */
static WorkerSet running;
static ULong accesses, start_tick;
/* The last real readings of CLOCK_REALTIME and CLOCK_MONOTONIC. */
static ULong start_ns[2];

/* The model */

static void *find_or_add(VgHashTable *table, UWord key, SizeT bytes) {
    VgHashNode *node = VG_(HT_lookup)(table, key);
    if (node == NULL) {
        node = VG_(calloc)("node", 1, bytes);
        node->key = key;
        VG_(HT_add_node)(table, node);
    }
    return node;
}

static void on_access(Addr address, Addr instruction, UWord access) {
    static Line *line;
    if (running == 0) {
        return;
    }
    accesses++;
    if (line == NULL || line->number != address / LINE_BYTES) {
        line = find_or_add(lines, address / LINE_BYTES, sizeof(Line));
    }
    Bool is_transfer;
    if (access == READ) {
        is_transfer = line->was_written && (line->holders & running) == 0;
        line->holders |= running;
    } else {
        is_transfer = (line->holders & ~running) != 0;
        line->holders = running;
        line->was_written = True;
        line->writers |= running;
        line->writes++;
        line->atomic_writes += access == ATOMIC;
        line->last_writer = instruction;
    }
    if (is_transfer) {
        Instruction *site = find_or_add(instructions, instruction, sizeof(Instruction));
        site->transfers++;
        line->transfers++;
    }
}

static ULong read_ticks(void) {
    return running ? start_tick + accesses / ACCESSES_PER_TICK : __builtin_ia32_rdtsc();
}

/* Commands */

static void zero_counts(void) {
    if (!is_on) {
        is_on = True;
        accesses = 0;
        start_tick = __builtin_ia32_rdtsc();
    }
    VG_(HT_ResetIter)(lines);
    for (Line *line; (line = VG_(HT_Next)(lines));) {
        line->writers = line->atomic_writes = line->writes = line->transfers = 0;
    }
    VG_(HT_ResetIter)(instructions);
    for (Instruction *site; (site = VG_(HT_Next)(instructions));) {
        site->transfers = 0;
    }
}

static const HChar *function_at(Addr address) {
    const HChar *name;
    return VG_(get_fnname)(VG_(current_DiEpoch)(), address, &name) ? name : "?";
}

static void print_counts(void) {
    is_on = False;
    VG_(HT_ResetIter)(instructions);
    for (Instruction *site; (site = VG_(HT_Next)(instructions));) {
        if (site->transfers > 0) {
            VG_(printf)("function\t%llu\t%s\n", site->transfers, function_at(site->address));
        }
    }
    VG_(HT_ResetIter)(lines);
    for (Line *line; (line = VG_(HT_Next)(lines));) {
        Int writers = 0;
        for (WorkerSet rest = line->writers; rest != 0; rest &= rest - 1) {
            writers++;
        }
        if (writers > 2) {
            VG_(printf)("line\t%d\t%llu\t%llu\t%llu\t%s\n", writers, line->writes,
                        line->atomic_writes, line->transfers, function_at(line->last_writer));
        }
    }
    VG_(printf)("end\n");
}

static void on_schedule(ThreadId thread, ULong blocks) {
    for (HChar command; VG_(read)(control_fd, &command, 1) == 1;) {
        if (command == 'z') {
            zero_counts();
        } else {
            print_counts();
        }
    }
    running = is_on && thread < THREADS_MAX ? worker_of_thread[thread] : 0;
}

/* System calls */

static void before_syscall(ThreadId thread, UInt number, UWord *args, UInt count) {
    if (number != __NR_prctl || args[0] != VKI_PR_SET_NAME || thread >= THREADS_MAX) {
        return;
    }
    const HChar *name = (const HChar *)args[1];
    SizeT prefix = sizeof(WORKER_PREFIX) - 1;
    if (VG_(strncmp)(name, WORKER_PREFIX, prefix) == 0) {
        worker_of_thread[thread] = 1ULL << VG_(strtoll10)(name + prefix, NULL) % 64;
    }
}

static void after_syscall(ThreadId thread, UInt number, UWord *args, UInt count, SysRes result) {
    if (number != __NR_clock_gettime || args[0] > VKI_CLOCK_MONOTONIC || sr_isError(result)) {
        return;
    }
    struct vki_timespec *time = (struct vki_timespec *)args[1];
    if (!is_on) {
        start_ns[args[0]] = time->tv_sec * NS_PER_SECOND + time->tv_nsec;
    } else if (thread < THREADS_MAX && worker_of_thread[thread] != 0) {
        ULong ns = start_ns[args[0]] + accesses / ACCESSES_PER_NS;
        time->tv_sec = ns / NS_PER_SECOND;
        time->tv_nsec = ns % NS_PER_SECOND;
    }
}

/* Instrumentation */

static void add_hook(IRSB *block, IRExpr *address, Addr instruction, Access access) {
    IRExpr **args = mkIRExprVec_3(address, mkIRExpr_HWord(instruction), mkIRExpr_HWord(access));
    IRDirty *call = unsafeIRDirty_0_N(0, "on_access", VG_(fnptr_to_fnentry)(on_access), args);
    addStmtToIRSB(block, IRStmt_Dirty(call));
}

static IRSB *instrument(VgCallbackClosure *closure, IRSB *original, const VexGuestLayout *layout,
                        const VexGuestExtents *extents, const VexArchInfo *host, IRType guest_word,
                        IRType host_word) {
    IRSB *block = deepCopyIRSBExceptStmts(original);
    Addr instruction = 0;
    for (Int index = 0; index < original->stmts_used; index++) {
        IRStmt *statement = original->stmts[index];
        switch (statement->tag) {
        case Ist_IMark:
            instruction = statement->Ist.IMark.addr;
            break;
        case Ist_WrTmp:
            if (statement->Ist.WrTmp.data->tag == Iex_Load) {
                add_hook(block, statement->Ist.WrTmp.data->Iex.Load.addr, instruction, READ);
            }
            break;
        case Ist_Store:
            add_hook(block, statement->Ist.Store.addr, instruction, WRITE);
            break;
        case Ist_CAS:
            add_hook(block, statement->Ist.CAS.details->addr, instruction, ATOMIC);
            break;
        case Ist_Dirty: {
            IRDirty *call = statement->Ist.Dirty.details;
            if (VG_(strcmp)(call->cee->name, "amd64g_dirtyhelper_RDTSC") == 0) {
                call->cee = mkIRCallee(0, "read_ticks", VG_(fnptr_to_fnentry)(read_ticks));
            }
            break;
        }
        default:
            break;
        }
        addStmtToIRSB(block, statement);
    }
    return block;
}

/* Setup */

static Bool parse_option(const HChar *option) {
    return VG_STR_CLO(option, "--control", control_path);
}

static void print_usage(void) {
    VG_(printf)("    --control=FILE    the file with the commands\n");
}

static void start(void) {
    tl_assert2(control_path != NULL, "--control is required");
    control_fd = VG_(fd_open)(control_path, VKI_O_RDONLY, 0);
    tl_assert2(control_fd >= 0, "could not open %s", control_path);
    lines = VG_(HT_construct)("lines");
    instructions = VG_(HT_construct)("instructions");
}

static void finish(Int exit_code) {}

static void declare_tool(void) {
    VG_(details_name)("cache-lines");
    VG_(details_description)("counts the cache lines that workers exchange");
    VG_(details_copyright_author)("Part of Tsubame");
    VG_(details_bug_reports_to)("the Tsubame project");
    VG_(basic_tool_funcs)(start, instrument, finish);
    VG_(needs_command_line_options)(parse_option, print_usage, print_usage);
    VG_(needs_syscall_wrapper)(before_syscall, after_syscall);
    VG_(track_start_client_code)(on_schedule);
}

VG_DETERMINE_INTERFACE_VERSION(declare_tool)
