// The policy program of a life. It rejects events with the word "forbidden", is slow now and then,
// and exits at each request while the file `policy-crashes` exists. It also exits at a quarter of the
// events that it would reject.

#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

int main(void) {
  const char *member = "\"id\":\"";
  char *line = NULL;
  size_t capacity = 0;
  for (int nth = 0; getline(&line, &capacity, stdin) > 0; nth++) {
    const char *id = strstr(line, member);
    if (!id || access("policy-crashes", F_OK) == 0) return 1;
    if (nth % 32 == 0) {
      // By this name machine.rs tells the pause from idleness.
      prctl(PR_SET_NAME, "thinking");
      usleep(10000);
      prctl(PR_SET_NAME, "policy");
    }
    if (strstr(line, "forbidden") && id[strlen(member)] < '4') return 1;
    const char *action = strstr(line, "forbidden") ? "reject" : "accept";
    printf("{\"id\":\"%.64s\",\"action\":\"%s\",\"msg\":\"\"}\n", id + strlen(member), action);
    fflush(stdout);
  }
  return 0;
}
