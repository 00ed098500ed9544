/**
 * Records the public interface of a release, and the tables that it creates on database servers. Run this script once per release:
 *
 *   npx headrace run test/compatibility/surface/record.ts <release>
 *
 * The release must be listed in `releases.ts`, and PostgreSQL and MariaDB must be installed.
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { startMariadb, startPostgres } from '../../support/dev-servers/servers.ts'
import { checkoutOf } from '../checkout.ts'
import { releasesWithPrograms } from '../releases.ts'
import { declarationsOf } from './declarations.ts'
import { factsOf, factsText } from './facts.ts'
import { typeBreaks } from './types.ts'

const release = releasesWithPrograms.find((each) => each === process.argv[2])
if (release === undefined) throw new Error(`Name one of the releases in releases.ts: ${releasesWithPrograms.join(', ')}.`)
const checkout = checkoutOf(release)
const folder = join(import.meta.dirname, '..', release, 'surface')
mkdirSync(folder, { recursive: true })

const types = declarationsOf(checkout)
const unlike = typeBreaks(types, checkout)
if (unlike.length > 0) throw new Error(`The record does not fit the build that it was made of:\n${unlike.join('\n')}`)
writeFileSync(join(folder, 'types.txt'), types)
writeFileSync(join(folder, 'facts.txt'), factsText(await factsOf(checkout)))
writeFileSync(join(folder, 'exceptions.txt'), '', { flag: 'a' })

const servers = await Promise.all([startPostgres(), startMariadb()])
try {
  writeFileSync(join(folder, '../server-tables.txt'), factsText(await factsOf(checkout, servers[0].url, servers[1].url)))
} finally {
  await Promise.all(servers.map((server) => server.stop()))
}
console.log(`Recorded in ${folder}`)
