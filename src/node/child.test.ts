import { spawn } from 'node:child_process'
import { expect, it } from 'vitest'
import { codeOf } from '../../test/support/apps.ts'
import { Child, type ChildOptions } from './child.ts'

const nothing = (): void => {}
const log = { level: 'error', debug: nothing, info: nothing, warn: nothing, error: nothing }
const childOf = (fork: ChildOptions<null>['fork']) =>
  new Child({ name: 'owner', fork, signs: [], log, order: () => null, cannotStart: nothing, failed: nothing })

it('tells whoever waits for its start that it was stopped before', async () => {
  const child = childOf(() => spawn(process.execPath, ['-e', 'setTimeout(() => {}, 60_000)']))
  await child.stop(10_000)
  expect([await codeOf(child.loaded), await codeOf(child.ready)]).toEqual(['stopping', 'stopping'])
})

it('tells that it cannot start when no process can be made', async () => {
  const child = childOf(() => spawn('\0'))
  expect(await codeOf(child.ready)).toBe('app-failed')
  await child.stop(10_000)
})
