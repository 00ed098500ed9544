/** Finds the type changes in a built package that would break a program written against the recorded declarations of a release. */
import { join } from 'node:path'
import ts from 'typescript'
import { Comparison, type Flow } from './comparison.ts'
import { entriesOf, entryPrefix, isValueOf, moduleOf, programOf, resolved } from './declarations.ts'

/**
 * Returns one message per breaking change, starting with the name of the affected entry point, export or type. Throws
 * if the recorded declarations do not compile.
 */
export function typeBreaks(record: string, folder: string, excused: readonly string[] = []): string[] {
  const name = join(folder, 'released.d.ts')
  const program = programOf(folder, { name, text: record })
  const checker = program.getTypeChecker()
  // Reject recorded types with compiler errors. An unresolved name becomes `any`, which is compatible with every type.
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
  // The first pass only finds the handle types, which are objects that the package creates and later accepts as arguments.
  const first = new Comparison(checker, declared, excused, null)
  compareValues(first)
  const comparison = new Comparison(checker, declared, excused, first)
  breaks.push(...compareValues(comparison))
  for (const [old, now] of types) {
    // If no exported value uses the type, assume that users only read values of that type.
    const flows: Flow[] = [...(comparison.flows.get(old) ?? ['out'])]
    for (const flow of flows) breaks.push(...comparison.ofDeclared(old, now, flow))
  }
  return [...new Set(breaks)].sort()
}
