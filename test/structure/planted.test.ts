/**
 * Checks that each planted fault (a deliberate bug that tests must detect) still applies to the code. The long tests
 * plant only a sample of the faults, so they may not notice an outdated fault.
 */
import { expect, onTestFinished, test } from 'vitest'
import { crashFaults } from '../crash/planted.ts'
import { simulationFaults } from '../simulation/planted.ts'
import { type Edit, editedFiles } from '../support/planted-build.ts'
import { tableFaults } from '../tables/planted.ts'
import { watchFaults } from '../watch/planted.ts'

test.each<[string, readonly Edit[]]>([...Object.entries(crashFaults), ...Object.entries(simulationFaults), ...Object.entries(watchFaults)])(
  'the planted fault %j applies to the build',
  (_, edits) => {
    expect(editedFiles(edits).size).toBeGreaterThan(0)
  },
)

test.each(tableFaults)('the planted fault %j replaces a method that exists', (_, __, plant) => {
  expect(() => {
    const fault = plant()
    onTestFinished(() => fault.mockRestore())
  }).not.toThrow()
})

test.each([
  ['is missing', 'no such text'],
  ['occurs more than once', 'export'],
])('an edit is rejected if the text to replace %s', (_, from) => {
  expect(() => editedFiles([['index.js', from, '']])).toThrow('out of date')
})
