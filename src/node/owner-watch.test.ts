import { join } from 'node:path'
import { expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import { accept, command, defineApp } from '../index.ts'
import { OwnerWatch, pastMessages, pastOwner } from './owner-watch.ts'
import { SignReader } from './signs.ts'

function watched() {
  const folder = temporaryFolder()
  const files = { batchSigns: join(folder, 'batch'), checkSigns: join(folder, 'check') }
  const [batch, check] = [new SignReader(files.batchSigns), new SignReader(files.checkSigns)]
  afterTest(() => [batch.close(), check.close()])
  const long = command('long', { input: z.object({}), key: () => 'k', timeoutMs: 100_000, run: () => accept() })
  const watch = new OwnerWatch(files, defineApp({ name: 'watched', commands: [long] }).definition, undefined)
  return { watch, check, ended: () => ({ killed: false, signs: [batch.read(), check.read()] }) }
}

it('is late when its event loop stands for longer than any handler and commit, whatever it has said', () => {
  const { watch, check } = watched()
  watch.turns()
  expect([0, 150_000, 20_000].map((passedMs) => check.late(passedMs, 100))).toEqual([false, false, true])
})

it('remembers a message that has ended an owner when another one ends the next', () => {
  const { watch, ended } = watched()
  watch.checks(7, [1])
  const first = pastOwner(ended())
  watch.checks(7, [2])
  const { verdict } = pastMessages(pastOwner(ended(), first.sent))
  expect([1, 2, 3].map((number) => verdict(7, number))).toEqual(['guilty', 'guilty', null])
})
