/** Separates Headrace's own command-line arguments from the arguments for the program that `headrace run` starts. */

/**
 * Returns the command-line arguments with `--` inserted before the program file of `headrace run`. Later options, such
 * as `--json` and `--version`, then go to the program instead of Headrace.
 */
export function withProgramArguments(args: readonly string[]): string[] {
  const [command, file] = args.flatMap((word, at) => (word.startsWith('-') ? [] : [at]))
  if (command === undefined || file === undefined || args[command] !== 'run' || args.slice(0, file).includes('--')) return [...args]
  return args.toSpliced(file, 0, '--')
}
