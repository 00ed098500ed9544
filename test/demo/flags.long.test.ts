/** Tests the flash sale demo with invalid flags, and with a database that the user provides. */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { onlyDocument } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { sell } from './sale.ts'

const missing = serverMissing('postgres')

it.each([
  ['--nodes 3 --databases sqlite', '--databases postgres'],
  ['--nodes 3 --databases postgres,sqlite', '--databases postgres,mariadb'],
  ['--nodes 3 --databases mariadb', '--databases postgres,mariadb'],
  ['--rolling-restart', '--nodes 3'],
  ['--partitions 2 --databases sqlite', '--databases postgres'],
  ['--partitions 2 --databases postgres,postgres', 'one URL'],
  ['--partitions 2 --queue sqlite', 'Remove --queue'],
])('the flash sale refuses %s, and suggests %s', async (flags, remedy) => {
  const ended = await sell(...flags.split(' '))
  expect(ended.code).toBe(2)
  expect(JSON.stringify(onlyDocument(ended))).toContain(remedy)
})

it.each([
  ['an unknown queue', `--queue kafka://me:secret@${refusingAddress}`],
  ['to kill a queue that has no server', '--queue sqlite --kill-queue 1'],
  ['an unknown database', `--databases oracle://me:secret@${refusingAddress}/sale`],
  ['more engines than it has databases', '--databases postgres,mariadb,sqlite,postgres'],
])('the flash sale refuses %s, and prints no password', async (_, flags) => {
  const ended = await sell(...flags.split(' '))
  expect(ended.code).toBe(2)
  expect(onlyDocument(ended)).toMatchObject({ error: { code: 'usage' } })
  expect(ended.stdout + ended.stderr).not.toContain('secret')
})

describe.skipIf(missing !== null)(`the flash sale on the user's database${skipSuffix(missing)}`, () => {
  it('sells once, and then refuses the database because it is not empty', async () => {
    const flags = ['--databases', await newDatabase('postgres'), '--kill', '0', '--orders', '100']
    expect((await sell(...flags)).code).toBe(0)
    const again = await sell(...flags)
    expect(again.code).toBe(2)
    expect(onlyDocument(again)).toMatchObject({ error: { code: 'data-not-empty' } })
  })

  it("refuses to kill the user's database server", async () => {
    const ended = await sell('--databases', await newDatabase('postgres'), '--kill-databases', '1')
    expect(ended.code).toBe(2)
    expect(onlyDocument(ended)).toMatchObject({ error: { code: 'usage' } })
  })
})
