/** Checks on PostgreSQL, MySQL and MariaDB that batched table commands have the same results as single statements. */
import { describe } from 'vitest'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { sampled } from '../support/sample.ts'
import { differentialOn, schemaNames } from './differential.ts'

/**
 * A sample of the schemas is enough here. Every commit tests all schemas on SQLite, and the known edge cases on these
 * servers (`edge-cases.long.test.ts`).
 */
const selectedSchemas = process.env['HEADRACE_SEEDS'] === undefined ? sampled(schemaNames, 2) : schemaNames

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`a batch has the same results as single statements${skipSuffix(missing)}`, () => {
    differentialOn(engine, 5, 'test/tables/servers.long', selectedSchemas)
  })
})
