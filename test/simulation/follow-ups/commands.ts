/** The commands that carry out tasks (see `tasks.ts`), and a schedule. */
import {
  accept,
  command,
  followUp,
  type PerformContext,
  type PerformError,
  type PerformOptions,
  reject,
  table,
} from '../../../dist/entries/index.js'
import { z } from 'zod'
import { type AppExtension, failFirstAttempts } from '../app.ts'
import { type CallKind, endsRejected, type Task } from './tasks.ts'

export interface HandlerContext {
  readonly id: string
  readonly key: string
  readonly position: number
  readonly dueAt?: number | undefined
  readonly performed?: unknown
  readonly error?: PerformError
}

/** The parts of the simulation that the handlers reach. They survive the crash of a node. */
export interface Surroundings {
  /** Records a run of a handler, and returns its number. */
  recordRun(task: Task | null, context: HandlerContext): number
  callService(context: PerformContext<Task>): Promise<number>
  wasDeadLetter(id: string): boolean
}

export const callTimeoutMs = 1_000
export const callAttempts = 3

/** The limits that hold in each partition. */
export const performOptions: Readonly<Record<CallKind, PerformOptions>> = {
  call: { concurrency: 3, tenantConcurrency: 2 },
  fallback: { rate: { calls: 4, seconds: 1 } },
  blocking: { concurrency: 2 },
  bulk: { concurrency: 80, tenantConcurrency: 50 },
}

export const taskCommands =
  ({ recordRun, callService, wasDeadLetter }: Surroundings, partitionCount: number): AppExtension =>
  (steps, routeBy) => {
    const common = { input: z.custom<Task>(), key: ({ key }: Task) => key, retries: 2, ...routeBy('key') }
    const tables = { effect: table<{ run: number }>(steps, 'effect') }
    const fail = ({ label, fails = 0 }: Task): void => failFirstAttempts(label, fails)
    const rejects = (task: Task, { id }: HandlerContext): boolean => endsRejected(task) || (task.rejects === true && !wasDeadLetter(id))
    const accepted = ({ send = [], cancel = [], routedCancel }: Task, run: number): ReturnType<typeof accept<number>> =>
      accept(run, {
        send: send.map((task) => followUp(byKind[task.kind], task, { afterMs: task.afterMs, name: task.name })),
        cancel: routedCancel ? [routedCancel] : cancel,
      })
    const withTables = (context: HandlerContext & { input: Task; tables: { effect: { insert(row: { run: number }): void } } }) => {
      const task = context.input
      if (rejects(task, context)) return reject('unwanted')
      const run = recordRun(task, context)
      context.tables.effect.insert({ run })
      fail(task)
      return accepted(task, run)
    }
    const calling = (kind: CallKind) => {
      const { rate, ...limits } = performOptions[kind]
      const retries = { timeoutMs: callTimeoutMs, attempts: callAttempts, retryBaseMs: 50, retryMaxMs: 500 }
      const options = { ...retries, ...limits, rate: rate && { ...rate, calls: rate.calls * partitionCount } }
      return { ...common, tables, performOptions: options, perform: callService, run: withTables }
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
          return rejects(task, context) ? reject('unwanted') : accepted(task, run)
        },
      }),
      // This command fails after its decision has sent the follow-ups.
      decide: command('task.decide', {
        ...common,
        databases: { steps },
        onRejected: 'dead-letter',
        load: () => null,
        decide: (_, task, context) => (rejects(task, context) ? reject('unwanted') : accepted(task, recordRun(task, context))),
        async save(_, applied, databases) {
          await databases.steps.insertMany(
            'effect',
            applied.map(({ result }) => ({ run: result })),
          )
          for (const { input } of applied) fail(input)
        },
      }),
      table: command('task.table', { ...common, tables, run: withTables }),
      call: command('task.call', calling('call')),
      fallback: command('task.fallback', { ...calling('fallback'), onPerformFailed: withTables }),
      blocking: command('task.blocking', { ...calling('blocking'), onDeadLetter: 'block', onRejected: 'dead-letter' }),
      bulk: command('task.bulk', calling('bulk')),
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
    return {
      commands: [...Object.values(byKind), tick],
      schedules: { tick: { cron: '*/3 * * * * *', command: tick, input: null } },
      identify: { headers: ['tenant'], check: ({ headers }) => ({ tenant: headers['tenant'] ?? 'default' }) },
    }
  }
