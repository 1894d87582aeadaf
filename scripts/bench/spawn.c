// The baseline of `scripts/bench/workloads spawn`: starts processes without an orchestrator, and prints how many
// milliseconds that takes. As a task does, a process counts once it has executed its program.
//
//   spawn COUNT PATH [ARGUMENT]...
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>

static double now_ms(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

int main(int argc, char **argv) {
    int count = argc > 2 ? atoi(argv[1]) : 0, started = 0, error = 0;
    pid_t *pids = count > 0 ? calloc(count, sizeof *pids) : NULL;
    char *no_variables[] = {NULL};
    if (!pids) {
        fputs("usage: spawn COUNT PATH [ARGUMENT]...\n", stderr);
        return 2;
    }
    double began = now_ms();
    while (started < count && !(error = posix_spawn(&pids[started], argv[2], NULL, NULL, argv + 2, no_variables)))
        started++;
    double elapsed = now_ms() - began;
    while (started > 0)
        kill(pids[--started], SIGKILL);
    while (wait(NULL) > 0) {}
    if (error) {
        fprintf(stderr, "spawn: cannot run %s: %s\n", argv[2], strerror(error));
        return 1;
    }
    printf("%.0f\n", elapsed);
}
