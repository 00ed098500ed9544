/** `headrace run worker.ts`: runs a program in TypeScript, as an app is run: without a build, on every Node. */
import type { Command } from 'commander'
import { existing, runProgram } from '../../node/app-file.ts'
import { act, leave, report } from '../action.ts'
import { signalWhenOrphaned } from '../end-of-life.ts'
import { createTerminal, withTimes } from '../terminal.ts'
import { watched } from '../watch/watched.ts'

const help = `
The words after the file are the arguments of the program. It ends when it has
nothing left to do, and handles signals itself. Types are not checked.

It is not the main module of Node: require.main is not the program, and
cluster.fork() cannot start it. JavaScript files are loaded by Node itself, by
its rules.

Examples:
  headrace run worker.ts
  headrace run --watch worker.ts
  headrace run import.ts orders.csv --dry-run

Exit codes: that of the program; 2 when there is no such file; 0 when a signal
ends --watch.
`

interface Flags {
  readonly watch?: boolean
  readonly json?: boolean
}

export function addRun(program: Command): void {
  program
    .command('run')
    .description('run a program in TypeScript, such as the worker of a queue')
    .argument('<program>', 'its file, such as worker.ts')
    .argument('[arguments...]', 'for the program')
    .option('--watch', 'start it again when it, or a file that it imports, has changed')
    .option('--json', 'what this command itself says, as JSON lines on standard output')
    .addHelpText('after', help)
    .action(async (file: string, words: string[], _own: Flags, command: Command) => {
      const { watch, json } = command.optsWithGlobals<Flags>()
      if (watch === true && watched === null)
        return act(async ({ terminal }) => (await import('../watch/watch.ts')).watch(terminal, file), { logs: true })(command)
      try {
        process.argv = [process.execPath, existing(file), ...words]
      } catch (error) {
        await leave(report(withTimes(createTerminal(json === true)), error))
      }
      // To a program, a reader that goes away is an error.
      for (const stream of [process.stdout, process.stderr]) stream.removeAllListeners('error')
      signalWhenOrphaned()
      // What it throws is left to Node, which shows it with its stack.
      await runProgram(process.argv[1] as string)
    })
}

/** The words of the command line, with an end of options after the file of `run`: `--json` and `--version` there are not ours. */
export function withProgramArguments(words: readonly string[]): string[] {
  const [command, file] = words.flatMap((word, at) => (word.startsWith('-') ? [] : [at]))
  if (command === undefined || file === undefined || words[command] !== 'run' || words.slice(0, file).includes('--')) return [...words]
  return words.toSpliced(file, 0, '--')
}
