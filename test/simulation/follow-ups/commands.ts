/** The commands that carry out tasks (see `tasks.ts`), and a schedule. */
import { accept, command, followUp, reject, table } from '../../../dist/index.js'
import { z } from 'zod'
import { type AppExtension, failFirstAttempts } from '../app.ts'
import type { Task } from './tasks.ts'

export interface HandlerContext {
  readonly id: string
  readonly dueAt?: number | undefined
  readonly performed?: unknown
}

/** The parts of the simulation that the handlers reach. They survive the crash of a node. */
export interface Surroundings {
  /** Records a run of a handler, and returns its number. */
  recordRun(task: Task | null, context: HandlerContext): number
  callService(task: Task, id: string): Promise<number>
}

export const callTimeoutMs = 1_000

export const taskCommands =
  ({ recordRun, callService }: Surroundings): AppExtension =>
  (steps, routeBy) => {
    const common = { input: z.custom<Task>(), key: ({ key }: Task) => key, retries: 2, ...routeBy('key') }
    const tables = { effect: table<{ run: number }>(steps, 'effect') }
    const fail = ({ label, fails = 0 }: Task): void => failFirstAttempts(label, fails)
    const accepted = ({ send = [], cancel }: Task, run: number): ReturnType<typeof accept<number>> =>
      accept(run, { send: send.map((task) => followUp(byKind[task.kind], task, { afterMs: task.afterMs, name: task.name })), cancel })
    const withTables = (task: Task, context: HandlerContext, effect: { insert(row: { run: number }): void }) => {
      if (task.rejects) return reject('unwanted')
      const run = recordRun(task, context)
      effect.insert({ run })
      fail(task)
      return accepted(task, run)
    }
    const byKind = {
      run: command('task.run', {
        ...common,
        databases: { steps },
        onDeadLetter: 'block',
        async run(context) {
          const { input: task, databases } = context
          const run = recordRun(task, context)
          await databases.steps.insertMany('effect', [{ run }])
          fail(task)
          return task.rejects ? reject('unwanted') : accepted(task, run)
        },
      }),
      // This command fails after its decision has sent the follow-ups.
      decide: command('task.decide', {
        ...common,
        databases: { steps },
        load: () => null,
        decide: (_, task, context) => (task.rejects ? reject('unwanted') : accepted(task, recordRun(task, context))),
        async save(_, applied, databases) {
          await databases.steps.insertMany(
            'effect',
            applied.map(({ result }) => ({ run: result })),
          )
          for (const { input } of applied) fail(input)
        },
      }),
      table: command('task.table', { ...common, tables, run: (context) => withTables(context.input, context, context.tables.effect) }),
      call: command('task.call', {
        ...common,
        tables,
        performOptions: { timeoutMs: callTimeoutMs, attempts: 3, retryBaseMs: 50, retryMaxMs: 500, concurrency: 4 },
        perform: ({ input, id }) => callService(input, id),
        run: (context) => withTables(context.input, context, context.tables.effect),
      }),
    }
    const tick = command('task.tick', {
      input: z.null(),
      key: () => 'x',
      ...routeBy('tenant'),
      internal: true,
      tables,
      run(context) {
        context.tables.effect.insert({ run: recordRun(null, context) })
        return accept()
      },
    })
    return { commands: [...Object.values(byKind), tick], schedules: { tick: { cron: '*/3 * * * * *', command: tick, input: null } } }
  }
