/**
 * strace makes one fsync of a SQLite file fail: a second one would succeed, and say
 * nothing of the pages that the first has lost. Home has test/crash/fsync.long.test.ts.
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
  /** The n-th fsync of `failing` fails, and no other. */
  static start(user: string, file: string, failing: string, n: number): Writes {
    const watch = ['-o', `${file}.calls`, '-P', failing, '-e', `trace=${syncs}`]
    const under = ['strace', '-D', '-f', '--seccomp-bpf', '-qq', ...watch, '-e', `inject=${syncs}:error=EIO:when=${n}`]
    return new Writes(new URL('./test-support/writer-process.mjs', import.meta.url), { user, file }, under)
  }
}

afterAll(async () => {
  await Writes.endAll()
  rmSync(folder, { recursive: true })
})

describe.skipIf(noStrace !== null)(`nothing is written to a SQLite file after a failed fsync${skipSuffix(noStrace)}`, () => {
  // The first ones are those of opening. The file itself is synced only when its log is moved into it.
  describe.each([
    ['of its log', '-wal', 9],
    ['of a checkpoint', '', 3],
  ])('%s', (_, ending, n) => {
    it.each(['queue', 'locks', 'saga log', 'transactions', 'participant'])('by its %s', async (user) => {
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
