/**
 * An app with follow-ups, schedules and partitions that uses only the API of release 0.4.0. That release and every later
 * release have generated stored test data with this file, and every build must start this app on that data. Never adapt
 * this file to a newer API.
 *
 * DATABASE_URLS lists no URL for SQLite, one URL for PostgreSQL, or one URL for each shard. PARTITIONS is their number.
 */
import { accept, command, defineApp, followUp, type PerformContext, query, reject, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

type Environment = Readonly<Record<string, string | undefined>>
type Note = { position: number; member: string; text: string; due_at: number | null }

// Only the position is unique, so a command that is applied twice shows up as a duplicate row.
const schema =
  'create table if not exists note (position bigint primary key not null, member text not null, text text not null, due_at bigint)'
const dayMs = 86_400_000

function databaseAt(urls: readonly string[]) {
  if (urls.length === 0) return sqlite('diary', { schema })
  return postgres('diary', urls.length === 1 ? { url: urls[0], schema } : { urls, schema })
}

/** Defines the diary app. `deliver` is the outside service that `perform` calls, and returns the text of a note. */
export function diary(environment: Environment, deliver: (call: PerformContext<{ text: string }>) => Promise<string> | string = () => '') {
  const { DATABASE_URLS, PARTITIONS, HEADRACE_DATA_DIR: dataDir = 'data' } = environment
  const notes = table<Note>(databaseAt(DATABASE_URLS?.split(' ') ?? []), 'note').key('position')
  const input = z.object({ member: z.string(), text: z.string() })
  const key = ({ member }: { member: string }): string => member

  const write = command('note.write', {
    input,
    key,
    tables: { notes },
    run({ input, position, dueAt, tables }) {
      if (input.text === '') return reject('text-empty')
      tables.notes.insert({ ...input, position, due_at: dueAt ?? null })
      return accept({ length: input.text.length })
    },
  })
  const mail = command('note.mail', {
    input,
    key,
    tables: { notes },
    performOptions: { timeoutMs: 3_600_000, attempts: 9, retryBaseMs: dayMs, retryMaxMs: dayMs },
    perform: deliver,
    run({ input: { member }, position, performed, tables }) {
      tables.notes.insert({ member, text: performed, position, due_at: null })
      return accept()
    },
  })
  const send = command('note.send', {
    input: input.extend({
      to: z.string().optional(),
      at: z.string().optional(),
      name: z.string().optional(),
      byMail: z.boolean().optional(),
    }),
    key,
    run: ({ input: { member, to = member, text, at, name, byMail } }) =>
      accept(null, { send: [followUp(byMail ? mail : write, { member: to, text }, { at, name })] }),
  })
  const cancel = command('note.cancel', {
    input: z.object({ member: z.string(), name: z.string() }),
    key,
    run: ({ input }) => accept(null, { cancel: [input.name] }),
  })
  const list = query('note.list', {
    input: z.object({ member: z.string() }),
    tables: { notes },
    load: ({ member }, tables) => tables.notes.find({ member }),
  })

  const app = defineApp({
    name: 'diary',
    dataDir,
    handlerTimeoutMs: 30_000,
    commands: [write, mail, send, cancel],
    queries: [list],
    // A schedule runs in the partition that its name selects. The member has the same name, so the command stays there.
    schedules: {
      january: { cron: '0 0 1 1 *', timezone: 'Europe/Berlin', command: write, input: { member: 'january', text: 'scheduled' } },
      february: { cron: '0 0 1 2 *', command: write, input: { member: 'february', text: 'scheduled' } },
    },
    ...(PARTITIONS === undefined ? {} : { partitions: Number(PARTITIONS), partitionBy: 'member' }),
  })
  return { app, write, send, cancel, list }
}
