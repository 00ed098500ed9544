/** Separates the arguments of the program that `headrace run` runs from Headrace's own. */

/** The words of the command line, with an end of options after the file of `run`: `--json` and `--version` there are not ours. */
export function withProgramArguments(args: readonly string[]): string[] {
  const [command, file] = args.flatMap((word, at) => (word.startsWith('-') ? [] : [at]))
  if (command === undefined || file === undefined || args[command] !== 'run' || args.slice(0, file).includes('--')) return [...args]
  return args.toSpliced(file, 0, '--')
}
