/** Detects follow-ups that do not run although they are due, and calls of `perform` that keep failing. */
import type { AnyCommand } from '../../app/command.ts'
import { performLimitsOf } from '../../app/perform.ts'
import { asSentence, type Finding, finding, quotedCharactersMax } from '../../link/doctor-report-contract.ts'
import type { FollowUpMetrics } from '../../link/follow-up-contract.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import type { FailingPerform } from '../../owner/follow-ups/failing-performs.ts'
import type { DetectedProblem } from './problem-log.ts'

/** Shorter delays are normal when many follow-ups are due at once. */
const lateMsMin = 60_000
/** A command's `perform` is reported once this many consecutive calls have failed. */
const failedCallsMin = 3

export function followUpProblems(
  metrics: FollowUpMetrics,
  performs: readonly FailingPerform[],
  commands: ReadonlyMap<string, AnyCommand>,
): DetectedProblem[] {
  // The pause makes follow-ups late, so only the pause is reported.
  if (metrics.isPerformPaused) return [{ check: 'perform-paused', explain: () => [pausedFinding(metrics)] }]
  const problems: DetectedProblem[] = []
  const failing = performs.filter(({ calls }) => calls >= failedCallsMin)
  if (failing.length > 0) problems.push({ check: 'perform', explain: () => failing.map(failingFinding) })
  if (metrics.lateMs >= lateMsMin) problems.push({ check: 'follow-ups', explain: () => [lateFinding(metrics, commands)] })
  return problems
}

function failingFinding({ command, calls, ms, lastFailure: { code, message } }: FailingPerform): Finding {
  const lastError = message.slice(0, quotedCharactersMax)
  return finding(
    'perform',
    'warn',
    `perform of '${command}' has been failing for ${formatElapsed(ms)}. The last ${pluralize(calls, 'call')} failed, the latest with ${code}: ${asSentence(lastError)}`,
    'Check the service that perform calls. Each follow-up is retried until its attempts are used. To list them: headrace scheduled ls',
    { command, calls, ms: Math.round(ms), code, lastError },
  )
}

/** The finding is only a warning, because the pause is intended in a copy that is used for tests. */
function pausedFinding({ due }: FollowUpMetrics): Finding {
  return finding(
    'perform-paused',
    'warn',
    `Home is a restored or moved copy, so perform is not called. ${pluralize(due, 'follow-up is', 'follow-ups are')} due.`,
    'If this copy is the live app, run: headrace scheduled allow-perform',
    { due },
  )
}

function lateFinding({ due, lateMs, performing }: FollowUpMetrics, commands: ReadonlyMap<string, AnyCommand>): Finding {
  const saturated = performing
    .filter(({ command, calls }) => calls >= performLimitsOf(command, commands.get(command)?.options.performOptions).concurrency)
    .map(({ command }) => command)
  const found = `${pluralize(due, 'follow-up is', 'follow-ups are')} due, and the first is ${formatElapsed(lateMs)} late.`
  const details = { due, ms: Math.round(lateMs), saturated }
  if (saturated.length === 0)
    return finding(
      'follow-ups',
      'warn',
      found,
      'If another problem is reported, fix that problem first. Otherwise the app is working off a backlog: headrace scheduled ls',
      details,
    )
  return finding(
    'follow-ups',
    'warn',
    `${found} perform of ${saturated.map((name) => `'${name}'`).join(', ')} is at its concurrency limit.`,
    'Check whether the service that perform calls is slow, or raise performOptions.concurrency.',
    details,
  )
}
