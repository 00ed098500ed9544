/** What a program that compiled against recorded declarations would miss in a built package. */
import { join } from 'node:path'
import ts from 'typescript'
import { Comparison, type Flow } from './comparison.ts'
import { entriesOf, entryPrefix, isValueOf, moduleOf, programOf, resolved } from './declarations.ts'

/** One sentence for each break, which begins with the name of the thing. Throws when the record does not compile. */
export function typeBreaks(record: string, folder: string, excused: readonly string[] = []): string[] {
  const name = join(folder, 'released.d.ts')
  const program = programOf(folder, { name, text: record })
  const checker = program.getTypeChecker()
  // A name that cannot be found means `any`, which everything would fit.
  const [fault] = [program.getSyntacticDiagnostics, program.getSemanticDiagnostics].flatMap((of) => of(program.getSourceFile(name)))
  if (fault !== undefined) throw new Error(`The recorded types do not compile: ${ts.flattenDiagnosticMessageText(fault.messageText, ' ')}`)

  const modules = checker.getAmbientModules()
  const declared = modules.filter((module) => module.name === '"released"').flatMap((module) => checker.getExportsOfModule(module))
  const entries = entriesOf(folder)
  const breaks: string[] = []
  const values: [ts.Symbol, ts.Symbol][] = []
  const types: [ts.Symbol, ts.Symbol][] = []
  for (const released of modules.filter((module) => module.name.startsWith(`"${entryPrefix}`))) {
    const entry = released.name.slice(entryPrefix.length + 1, -1)
    const today = moduleOf(program, entries.get(entry) ?? '')
    if (today === undefined) {
      breaks.push(`entry ${entry}: is missing`)
      continue
    }
    for (const symbol of checker.getExportsOfModule(released)) {
      const subject = `export ${symbol.name} of ${entry}`
      const found = checker.getExportsOfModule(today).find((each) => each.name === symbol.name)
      if (found === undefined) {
        breaks.push(`${subject}: is missing`)
        continue
      }
      const pair: [ts.Symbol, ts.Symbol] = [resolved(checker, symbol), resolved(checker, found)]
      if (isValueOf(checker, released, symbol.name)) {
        if (isValueOf(checker, today, symbol.name)) values.push(pair)
        else breaks.push(`${subject}: is only a type now`)
      }
      if (pair[0].flags & ts.SymbolFlags.Type) {
        if (pair[1].flags & ts.SymbolFlags.Type) types.push(pair)
        else breaks.push(`${subject}: is no type any more`)
      }
    }
  }

  const compareValues = (comparison: Comparison): string[] =>
    values.flatMap(([old, now]) => comparison.of(checker.getTypeOfSymbol(old), checker.getTypeOfSymbol(now), 'out', old.name))
  // The first walk only learns which types are handles.
  const first = new Comparison(checker, declared, excused, null)
  compareValues(first)
  const comparison = new Comparison(checker, declared, excused, first)
  breaks.push(...compareValues(comparison))
  for (const [old, now] of types) {
    // A type that no value has is only read.
    const flows: Flow[] = [...(comparison.flows.get(old) ?? ['out'])]
    for (const flow of flows) breaks.push(...comparison.ofDeclared(old, now, flow))
  }
  return [...new Set(breaks)].sort()
}
