/*
 * Converts between integers and strings without sprintf and strtod, which take a fifth of the time
 * of a script that builds key names. The results are the same.
 */

#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#undef lua_number2str
#undef lua_str2number

static inline void lua_number2str(char *text, double number) {
  /* The format has an exponent from 15 digits on. */
  if (signbit(number) || !(number < 1e14) || number != (double)(long long)number) {
    sprintf(text, LUA_NUMBER_FMT, number);
    return;
  }
  char digits[14];
  int count = 0;
  for (long long rest = (long long)number; rest > 0 || count == 0; rest /= 10) {
    digits[count++] = (char)('0' + rest % 10);
  }
  while (count > 0) {
    *text++ = digits[--count];
  }
  *text = '\0';
}

static inline double lua_str2number(const char *text, char **end) {
  long long number = 0;
  int count = 0;
  /* A double holds 15 digits exactly. */
  for (; count < 15 && text[count] >= '0' && text[count] <= '9'; count++) {
    number = number * 10 + (text[count] - '0');
  }
  if (count == 0 || text[count] != '\0') {
    return strtod(text, end);
  }
  *end = (char *)text + count;
  return (double)number;
}
