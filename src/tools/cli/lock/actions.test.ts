import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { PassThrough } from 'node:stream'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createLocks } from '../../../components/lock/index.ts'
import { sqliteLocks } from '../../../components/lock/sqlite/engine.ts'
import { breakCommand } from './actions.ts'
import { createTerminal } from '../shell/terminal.ts'

it('does not break a lock that a new holder acquired while the operator was asked for confirmation', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-locks-'))
  const file = join(folder, 'locks.sqlite')
  const locks = createLocks(sqliteLocks({ file }))
  onTestFinished(async () => {
    await locks.close()
    rmSync(folder, { recursive: true, force: true })
  })
  const first = await locks.acquire('sku:1')
  const [stdin, stderr] = [Object.assign(new PassThrough(), { isTTY: true }), Object.assign(new PassThrough(), { isTTY: true })]
  const typing = vi.spyOn(process, 'stdin', 'get').mockReturnValue(stdin as never)
  onTestFinished(() => typing.mockRestore())
  const prompted = once(stderr, 'data')
  const breaking = breakCommand(createTerminal(false, { stdout: new PassThrough(), stderr, environment: {} }), { url: file }, 'sku:1')
  await prompted
  await first.release()
  await locks.acquire('sku:1')
  stdin.end('y\n')
  await expect(breaking).rejects.toMatchObject({ code: 'lock-unknown' })
  expect(await locks.list()).toMatchObject([{ holders: [{ permits: 1 }] }])
})
