/**
 * Tests that nothing is written to a SQLite file after an fsync has failed. strace makes one fsync fail. A second fsync
 * would succeed, and would not report the pages that the first fsync lost. The same test for home is
 * `test/crash/fsync.long.test.ts`.
 */
import { mkdtempSync, readFileSync, realpathSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, it } from 'vitest'
import { skipSuffix, whyNoStrace } from '../../../test/crash/disk.ts'
import { LineProcess } from '../../../test/support/line-process.ts'

const folder = realpathSync(mkdtempSync(join(tmpdir(), 'headrace-test-fsync-')))
const noStrace = whyNoStrace()
const syncs = 'fsync,fdatasync'

class Writes extends LineProcess<{ readonly end: string }> {
  /** Starts the writer process under strace, so that only the n-th fsync of the file `failing` fails. */
  static start(user: string, file: string, failing: string, n: number): Writes {
    const watch = ['-o', `${file}.calls`, '-P', failing, '-e', `trace=${syncs}`]
    const under = ['strace', '-D', '-f', '--seccomp-bpf', '-qq', ...watch, '-e', `inject=${syncs}:error=EIO:when=${n}`]
    return new Writes(new URL('../../../test/support/connections/sqlite/writer-process.mjs', import.meta.url), { user, file }, under)
  }
}

afterAll(async () => {
  await Writes.endAll()
  rmSync(folder, { recursive: true })
})

describe.skipIf(noStrace !== null)(`nothing is written to a SQLite file after a failed fsync${skipSuffix(noStrace)}`, () => {
  // The numbers skip the first fsyncs, which happen while the file is opened. The database file itself is synced only at a WAL checkpoint.
  describe.each([
    ['of the write-ahead log', '-wal', 9],
    ['of a checkpoint', '', 3],
  ])('%s', (_, ending, n) => {
    it.each(['queue', 'locks', 'saga log', 'transactions', 'participant'])('when the writer is the %s', async (user) => {
      const file = join(folder, `${user}${n}.sqlite`)
      const writes = Writes.start(user, file, file + ending, n)
      await writes.ended()
      const ends = writes.lines.map(({ end }) => end)
      const first = user === 'participant' && ending === '-wal' ? 'transaction-unknown' : 'storage-failed'
      expect(ends.slice(ends.lastIndexOf('written'))).toEqual(['written', first, 'storage-failed', 'storage-failed'])
      const calls = readFileSync(`${file}.calls`, 'utf8').match(/f(data)?sync\(.*/g)
      expect(calls?.at(-1)).toContain('INJECTED')
    })
  })
})
