/**
 * Tests that the chunks of a snapshot reproduce the SQLite file as it was when the snapshot was taken, regardless of
 * concurrent changes to the file.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import * as fc from 'fast-check'
import { expect, onTestFinished, test } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import { newFolder } from '../../../../test/support/home/sqlite/homes.ts'
import { openImmutable } from '../last-batch-marker.ts'
import { type Chunk, writeChunks } from './chunked-copy.ts'
import { Snapshot } from './snapshot.ts'

const schema = `pragma synchronous = off; pragma wal_autocheckpoint = 0; pragma busy_timeout = 0;
  create table item (n integer primary key, round integer, body blob); insert into item values (0, 0, null)`

const stateOf = (database: DatabaseSync): unknown =>
  database.prepare('select n, round, length(body), hex(substr(body, -8)) from item').all()

async function stateOfCopy(pieces: Iterable<Chunk>, path: string): Promise<unknown> {
  await writeChunks(pieces, path, { isAppRunning: true, onChunk: () => {} })
  const copy = openImmutable(path)
  try {
    expect(copy.prepare('pragma integrity_check').all()).toEqual([{ integrity_check: 'ok' }])
    return stateOf(copy)
  } finally {
    copy.close()
    rmSync(path)
  }
}

const steps = {
  grow: 'insert into item (round, body) values (0, randomblob(600000))',
  change: 'update item set round = round + 1',
  shrink: 'delete from item where n = (select max(n) from item) and n > 0; pragma incremental_vacuum',
  move: 'pragma wal_checkpoint(passive)',
  empty: 'pragma wal_checkpoint(truncate)',
  // A second connection runs this step. Its open read transaction allows only a partial checkpoint of the WAL.
  hold: 'begin; select * from item limit 1',
  release: 'rollback',
}
type Step = keyof typeof steps

test('keeps the state at its creation while the file grows and shrinks, and the WAL is checkpointed and restarted', async () => {
  const some = fc.array(fc.constantFrom(...(Object.keys(steps) as Step[])), { maxLength: 8, size: 'max' })
  const property = fc.asyncProperty(fc.constantFrom(1024, 4096, 65_536), some, some, some, async (pageBytes, before, first, later) => {
    const path = join(newFolder(), 'file.sqlite')
    const [writer, other] = [new DatabaseSync(path), new DatabaseSync(path)]
    writer.exec(`pragma page_size = ${pageBytes}; pragma auto_vacuum = incremental; pragma journal_mode = wal; ${schema}`)
    const take = (step: Step): void => {
      if (step !== 'hold' && step !== 'release') writer.exec(steps[step])
      else if (other.isTransaction === (step === 'release')) other.exec(steps[step])
    }
    for (const step of ['grow', 'grow', ...before] as const) take(step)
    const expected = stateOf(writer)
    const snapshot = new Snapshot(path, true)
    function* disturbed(): Generator<Chunk> {
      for (const step of first) take(step)
      for (const piece of snapshot.chunks()) {
        yield piece
        if (piece.at === 0) for (const step of later.splice(0)) take(step)
      }
    }
    try {
      expect(await stateOfCopy(disturbed(), `${path}.copy`)).toEqual(expected)
    } finally {
      for (const each of [snapshot, other, writer]) each.close()
    }
  })
  const examples: [number, Step[], Step[], Step[]][] = [
    [4096, ['move'], ['change'], ['move', 'change']],
    [4096, ['change', 'hold', 'change', 'move'], ['release', 'change', 'move'], []],
    [4096, ['shrink'], [], ['move']],
  ]
  await fc.assert(property, { numRuns: repeatCount({ some: 10, all: 25 }), examples })
})

test('matches its read transaction while another process commits continuously', async () => {
  const path = join(newFolder(), 'file.sqlite')
  const program = `const database = new (require('node:sqlite').DatabaseSync)(process.argv[1])
    database.exec(\`pragma journal_mode = wal; ${schema}; pragma wal_autocheckpoint = 100; pragma busy_timeout = 10000\`)
    console.log('ready')
    const change = database.prepare('update item set round = round + 1, body = randomblob(20000)')
    for (const end = Date.now() + 60000; Date.now() < end; ) change.run()`
  const child = spawn(process.execPath, ['-e', program, path], { stdio: ['ignore', 'pipe', 'inherit'] })
  onTestFinished(() => void child.kill())
  await once(child.stdout, 'data')
  for (let round = 0; round < repeatCount({ some: 10, all: 30 }); round++) {
    const snapshot = new Snapshot(path, true)
    expect(await stateOfCopy(snapshot.chunks(), `${path}.copy`)).toEqual(stateOf(snapshot.reader))
    snapshot.checkpointWal()
    snapshot.close()
  }
})

test.for(['wal', 'delete'])('can be taken through a symbolic link to a file with the journal mode %s', async (mode) => {
  const [path, link] = [join(newFolder(), 'file.sqlite'), join(newFolder(), 'link.sqlite')]
  const writer = new DatabaseSync(path)
  onTestFinished(() => writer.close())
  writer.exec(`pragma journal_mode = ${mode}; ${schema}; ${steps.grow}`)
  symlinkSync(path, link)
  const snapshot = new Snapshot(link, true)
  expect(await stateOfCopy(snapshot.chunks(), `${path}.copy`)).toEqual(stateOf(writer))
  snapshot.close()
})
