/**
 * Checks that no migration step is ever changed. A database never reruns a step that it has applied, so a change to
 * that step would reach only new databases.
 */
import { expect, it } from 'vitest'
import { lastVersion, type Tables } from '../../../src/connections/migration-steps.ts'
import { digestOf } from '../../../src/std/hash.ts'
import { stored } from './subjects.ts'

/** The digest of each migration step's SQL. Add a line for each new step. Never change or remove a line. */
const digests: Readonly<Record<string, string>> = {
  'mysql barrier 1': '59Y1yT9W2eST',
  'mysql fence 1': 'Mh-TeYxfFxnG',
  'mysql inbox 1': 'M1sioaUl0X3y',
  'mysql outbox 1': 'NIoHA5p5iqID',
  'mysql own 1': 'muF22Jb91MsY',
  'mysql sagas 1': 'jKZQkcRLHA31',
  'postgres barrier 1': 'RFEZ65PxBHAf',
  'postgres fence 1': 'dwDaoarCdbYA',
  'postgres inbox 1': 'zFxF4iljL3c0',
  'postgres locks 1': 'SqqRFzxKwPrQ',
  'postgres locks 1, functions': 'vZUrvyyF81Jo',
  'postgres locks 2': '47DEQpj8HBSa',
  'postgres locks 2, functions': 'yz_JgcU7OF2a',
  'postgres outbox 1': 'enVPjbm-th0o',
  'postgres own 1': 'bJhE64Px-8r6',
  'postgres own 2': 'aNeSDVNYveLt',
  'postgres own 3': 'eytXEJ4Q0SNl',
  'postgres own 4': 'kDl-9BF4m3-p',
  'postgres own from the first release': 'E7Plar0Qa73c',
  'postgres queue 1': '70D1JBvFxVfX',
  'postgres queue 1, functions': 'hT0o06MO67un',
  'postgres queue 3': '62uLyJemKNDl',
  'postgres queue 3, functions': 'gBkOigu82yix',
  'postgres queue from the first release': 'LjSFQXPRmles',
  'postgres sagas 1': 'FHYX2IBbFVku',
  'sqlite barrier 1': '7tSRt_Jb3yAt',
  'sqlite beside home 1': 'YH7y1dJ5r-k2',
  'sqlite fence 1': 'sVYacLz4WYSI',
  'sqlite home 1': 'OIz1IqazxAi2',
  'sqlite home 2': 'WErGo-J00qRL',
  'sqlite home 3': '6ZUGL4w9250n',
  'sqlite home 4': 'vCvM3JQZ_gYx',
  'sqlite inbox 1': '50Z7YzRBE_MD',
  'sqlite locks 1': 'NwmcpCraQu6n',
  'sqlite outbox 1': 'Q2O_xlyv2eQ7',
  'sqlite own 1': 'YpPaoTKVzCz0',
  'sqlite own from the first release': 'SfGf0qSrFHIh',
  'sqlite queue 1': 'tfDZwfddHahP',
  'sqlite queue 3': '6KTqlTeCMpSs',
  'sqlite queue from the first release': 'Pcx8LWvXtuYR',
  'sqlite sagas 1': 'zsFUWpZDI9yg',
}

/** The digest ignores SQL comments and whitespace, so they are allowed to change. */
const digest = (sql: string): string => digestOf(sql.replace(/--.*/g, '').replace(/\s+/g, ' ').trim()).slice(0, 12)

const subjects = Object.entries(stored).flatMap(([engine, files]) =>
  Object.values(files).flatMap((each) => Object.entries(each).map(([subject, tables]) => [`${engine} ${subject}`, tables] as const)),
)

function linesOf(name: string, tables: Tables): [string, string][] {
  const lines = tables.steps.map(({ version, sql }): [string, string] => [`${name} ${version}`, digest(sql)])
  if (tables.fromFirstRelease !== undefined) lines.push([`${name} from the first release`, digest(tables.fromFirstRelease.sql)])
  if (tables.functions !== undefined) lines.push([`${name} ${lastVersion(tables)}, functions`, digest(tables.functions)])
  return lines
}

it('no migration step has changed: a change to tables or functions must be appended as a new step', () => {
  const today = Object.fromEntries(subjects.flatMap(([name, tables]) => linesOf(name, tables)))
  // The current SQL functions replace those of earlier versions, so ignore the digests of the earlier functions.
  const expectedDigests = Object.entries(digests).filter(([line]) => line in today || !line.endsWith(', functions'))
  expect(today).toEqual(Object.fromEntries(expectedDigests))
})

it.each(subjects)('the step versions of %s start at 1 and increase', (name, { steps }) => {
  const versions = steps.map(({ version }) => version)
  expect(versions[0]).toBe(1)
  expect(versions).toEqual([...new Set(versions)].sort((a, b) => a - b))
  // Version 2 is reserved, because the queue tables of the first release have that version.
  if (name.endsWith(' queue')) expect(versions).not.toContain(2)
})
