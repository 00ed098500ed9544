/**
 * The Vitest reporter that ends a run with the summary of `test-summary.ts`. If the run is one step of a tier,
 * TEST_REPORTS names a file, and the reporter appends its report to that file instead.
 *
 * A file that could not be loaded, and an error that belongs to no test, count as failed, so a broken run never appears
 * successful. The reason for a skip is the text after `skipped: ` in the name of the test or of its group. Tests whose
 * name has `not applicable: ` instead, such as tests of a feature that an engine lacks, share one reason.
 */
import { appendFileSync } from 'node:fs'
import type { Reporter, TestCase, TestModule, TestRunEndReason } from 'vitest/node'
import { ciCases } from '../test/ci-cases.ts'
import { type Report, summaryOf } from './test-summary.ts'

export class SummaryReporter implements Reporter {
  readonly #patternOf: (file: string) => RegExp | undefined

  /** `patternOf` returns the pattern that selects the tests of a file. Vitest reports the other tests as skipped too. */
  constructor(patternOf: (file: string) => RegExp | undefined) {
    this.#patternOf = patternOf
  }

  onTestRunEnd(modules: readonly TestModule[], unhandledErrors: readonly unknown[], reason: TestRunEndReason): void {
    const report: Report = { passed: 0, failed: unhandledErrors.length, skipped: 0, skipReasons: [], files: [] }
    for (const module of modules) this.#add(module, report)
    if (reason !== 'passed' && report.failed === 0) report.failed = 1
    if (report.failed > 0) process.exitCode = 1
    if (process.env['TEST_REPORTS']) appendFileSync(process.env['TEST_REPORTS'], `${JSON.stringify(report)}\n`)
    else process.stdout.write(summaryOf([report], performance.now()))
  }

  #add(module: TestModule, report: Report): void {
    const name = module.relativeModuleId
    const pattern = this.#patternOf(name)
    let failures = 0
    for (const test of module.children.allTests()) {
      const { state } = test.result()
      if (state === 'passed') report.passed++
      else if (state === 'failed') failures++
      else if (pattern?.test(test.fullName) ?? true) {
        report.skipped++
        // If the setup of a group fails, its tests are also skipped. These tests need no skip reason.
        if (module.state() !== 'failed') report.skipReasons.push(whySkipped(test))
      }
    }
    if (module.state() === 'failed') failures ||= 1
    else
      for (const missing of missingCiCases(module)) {
        process.stderr.write(`CI must run this test of ${name}, which does not exist or was skipped:\n  ${missing}\n`)
        failures++
      }
    const { duration, collectDuration } = module.diagnostic()
    report.files.push({ name, ms: Math.round(duration + collectDuration), hasFailed: failures > 0 })
    report.failed += failures
  }
}

function missingCiCases(module: TestModule): string[] {
  const tests = [...module.children.allTests()]
  // A missing server changes the names of its tests.
  if (tests.some((test) => test.fullName.includes('skipped: '))) return []
  const mustRun = module.project.config.mode === 'ci'
  const names = tests.filter((test) => !mustRun || test.result().state !== 'skipped').map((test) => `${test.fullName} > `)
  const named = ciCases.flatMap(({ file, name }) => (file === module.relativeModuleId ? [name] : []))
  return named.filter((name) => !names.some((each) => each.startsWith(`${name} > `)))
}

/** Returns the names of the test's groups, outermost first, followed by the name of the test. */
function lineage(test: TestCase): string[] {
  const names = [test.name]
  for (let each = test.parent; each.type !== 'module'; each = each.parent) names.unshift(each.name)
  return names
}

function whySkipped(test: TestCase): string {
  const names = lineage(test)
  if (names.some((name) => name.includes('not applicable: '))) return 'not applicable to their engine (--reporter=verbose lists them)'
  const [reason] = names.flatMap((name) => /skipped: (.+?)\)?$/.exec(name)?.[1] ?? [])
  const result = test.result()
  const note = result.state === 'skipped' ? result.note : undefined
  return reason ?? note ?? `${test.module.relativeModuleId}: ${names.join(' > ')} (no reason given)`
}
