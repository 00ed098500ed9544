/**
 * Ends a test run with one plain line, `N passed, N failed, N skipped`, for programs that read the output. A file that
 * could not be loaded, and an error that belongs to no test, count as failed, so a broken run never appears successful.
 *
 * Above that line, the reporter prints one line for each reason why tests were skipped. The reason is the text after
 * `skipped: ` in the name of the test or of its group. Tests whose name has `not applicable: ` instead, such as tests
 * of a feature that an engine lacks, share one line. After a failure, the reporter prints the command that repeats the
 * failure.
 */
export default class SummaryReporter {
  /** The pattern that selects tests by name, or undefined if all tests run. */
  #pattern

  onInit(vitest) {
    this.#pattern = vitest.config.testNamePattern
  }

  onTestRunEnd(modules, unhandledErrors, reason) {
    const counts = { passed: 0, failed: unhandledErrors.length, skipped: 0 }
    const skipped = new Map()
    const failedFiles = []
    for (const module of modules) {
      let failures = 0
      for (const test of module.children.allTests()) {
        const { state } = test.result()
        if (state === 'passed') counts.passed++
        else if (state === 'failed') failures++
        else {
          counts.skipped++
          // If the setup of a group fails, its tests are also skipped. These tests need no skip reason.
          if (!this.#isSelected(test) || module.state() === 'failed') continue
          const why = whySkipped(test)
          skipped.set(why, (skipped.get(why) ?? 0) + 1)
        }
      }
      if (failures === 0 && module.state() === 'failed') failures = 1
      if (failures > 0) failedFiles.push(module.relativeModuleId)
      counts.failed += failures
    }
    if (reason !== 'passed' && counts.failed === 0) counts.failed = 1
    const lines = [...skipped].sort().map(([why, count]) => `${String(count).padStart(5)}  ${why}\n`)
    if (lines.length > 0) process.stdout.write(`Skipped:\n${lines.join('')}`)
    if (failedFiles.length > 0) process.stdout.write(`To repeat: ${commandFor(failedFiles.sort())}\n`)
    process.stdout.write(`${counts.passed} passed, ${counts.failed} failed, ${counts.skipped} skipped\n`)
  }

  /** Returns false if the name filter excludes the test. Vitest reports excluded tests as skipped too. */
  #isSelected(test) {
    return this.#pattern === undefined || this.#pattern.test(lineage(test).join(' '))
  }
}

/** Returns the names of the test's groups, outermost first, followed by the name of the test. */
function lineage(test) {
  const names = []
  for (let each = test; each.type !== 'module'; each = each.parent) names.unshift(each.name)
  return names
}

function whySkipped(test) {
  const names = lineage(test)
  if (names.some((name) => name.includes('not applicable: '))) return 'not applicable to their engine (--reporter=verbose lists them)'
  const [reason] = names.flatMap((name) => /skipped: (.+?)\)?$/.exec(name)?.[1] ?? [])
  return reason ?? `${test.module.relativeModuleId}: ${names.join(' > ')} (no reason given)`
}

function commandFor(files) {
  const variables = ['HEADRACE_SEED', 'HEADRACE_CASES'].flatMap((name) => (process.env[name] ? [`${name}=${process.env[name]}`] : []))
  const script = files.every((file) => file.startsWith('test/kafka/')) ? 'npm run test:kafka' : 'npm test'
  return [...variables, script, '--', ...files].join(' ')
}
