/** Separates the arguments of the program that `headrace run` runs from Headrace's own. */

/** The words of the command line, with an end of options after the file of `run`: `--json` and `--version` there are not ours. */
export function withProgramArguments(words: readonly string[]): string[] {
  const [command, file] = words.flatMap((word, at) => (word.startsWith('-') ? [] : [at]))
  if (command === undefined || file === undefined || words[command] !== 'run' || words.slice(0, file).includes('--')) return [...words]
  return words.toSpliced(file, 0, '--')
}
