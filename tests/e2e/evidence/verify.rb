# frozen_string_literal: true

# Verifies copies of a Tiebeam `jobs` folder. It follows evidence.md alone, so that it also shows
# whether that page is enough. The numbers of the checks are those of the page.

require "digest"
require "json"
require "openssl"
require "psych"

ZERO = "sha256:#{'0' * 64}"
JOB_KINDS = %w[read modify act].freeze
ERASABLE = %w[output output_sha256 result_desc result_output result_warnings salt].freeze

def need(condition, reason) = condition || raise(reason)

def at(place)
  yield
rescue StandardError, SystemStackError, NoMemoryError => e
  raise "#{place.b}: #{e.message.b}"
end

def canonical(value)
  case value
  when Hash
    members = value.sort_by { |name, _| name.encode("UTF-16BE").b }
    "{#{members.map { |name, member| "#{canonical(name)}:#{canonical(member)}" }.join(',')}}"
  when Array then "[#{value.map { canonical(_1) }.join(',')}]"
  when Float then ecmascript(value)
  else JSON.generate(value)
  end
end

# Ruby finds the same shortest digits as ECMAScript, but uses an exponent at other sizes.
def ecmascript(float)
  need(float.finite?, "a number is out of range")
  return "0" if float.zero?
  return "-#{ecmascript(-float)}" if float.negative?

  mantissa, exponent = float.to_s.split("e")
  mantissa = mantissa.delete_suffix(".0")
  return mantissa unless exponent

  digits = mantissa.delete(".")
  case (power = exponent.to_i)
  when 0..20 then digits.ljust(power + 1, "0").insert(power + 1, ".").chomp(".")
  when -6..-1 then "0.#{'0' * (-power - 1)}#{digits}"
  else format("%se%+d", mantissa, power)
  end
end

def sha(*pieces) = "sha256:#{Digest::SHA256.hexdigest(pieces.map(&:b).join)}"
def raw(hex) = [hex.delete_prefix("sha256:")].pack("H*")
def this(previous, record) = sha("tiebeam record 1\0", raw(previous), canonical(record))
def link(line) = sha("tiebeam record 2\0", raw(line["previous"]), raw(line["digest"]))

def parts(record)
  commands = record["commands"].is_a?(Array) ? record["commands"] : []
  (commands + record.values_at("command", "result")).grep(Hash)
end

def digest(record)
  copy = Marshal.load(Marshal.dump(record))
  parts(copy).select { _1.key?("salt") && !_1.key?("erasable") }.each do |part|
    part["erasable"] = sha(canonical(part.slice(*ERASABLE)))
    ERASABLE.each { part.delete(_1) }
  end
  sha(canonical(copy))
end

# Readers differ on which of two equal keys wins, so neither may.
class StrictMap < Hash
  def []=(key, value)
    need(key.is_a?(String), "a key is not text")
    need(!key?(key), "the key #{key} is there twice")
    super
  end
end

def read(path)
  need(File.file?(path), "not a regular file")
  File.binread(path).force_encoding("UTF-8").tap { need(_1.valid_encoding?, "not UTF-8") }
end

def object(value) = need(value.is_a?(Hash), "not an object") && value
def json(text) = object(JSON.parse(text, object_class: StrictMap))

# Psych's own loader makes dates of times and accepts double keys, so only its parser is used.
def yaml(node)
  need(!node.tag && !node.anchor, "a tag or an anchor")
  return node.children.map { yaml(_1) } if node.sequence?
  return node.plain ? plain(node.value) : node.value if node.scalar?

  node.children.each_slice(2).with_object(StrictMap.new) do |(key, value), map|
    map[yaml(key)] = yaml(value)
  end
end

def plain(text)
  case text
  when "null" then nil
  when "true", "false" then text == "true"
  when /\A-?(0|[1-9]\d*)\z/ then text.to_i
  when /\A-?\d+\.\d+([eE][-+]?\d+)?\z/ then text.to_f
  else text
  end
end

# Dir.glob would pass over a folder that it cannot read.
def files(folder)
  Dir.children(folder, encoding: "BINARY").grep_v(/\A\./).sort.flat_map do |name|
    path = File.join(folder, name)
    File.directory?(path) ? files(path) : path
  end
end

def lines(path, hash_name)
  last = 0
  read(path).each_line.with_index(1).map do |text, number|
    at("line #{number}") do
      need(text.end_with?("\n"), "no newline at its end")
      line = json(text)
      need(line["index"].is_a?(Integer) && line["index"] > last, "the index does not rise")
      last = line["index"]
      ["previous", hash_name].each do |name|
        need(line[name].to_s.match?(/\Asha256:[0-9a-f]{64}\z/), "`#{name}` is no hash")
      end
      line
    end
  end
end

class Folder
  def initialize(path)
    @path = path.b
    @files = files(@path)
    @filed = {}
  end

  # Returns the last link of the second chain, or "-" if there is none.
  def verify
    check_chains
    @addenda = @chain.values.select { _1["kind"] == "addendum" }.group_by { _1["job"] }
    @files.grep(/\.yaml\z/).each { |path| at(path) { check_job(path) } }
    bounds = File.join(@path, "bounds.json")
    at(bounds) { check_bounds(json(read(bounds))) } if Dir.children(@path).include?("bounds.json")
    @proof.empty? ? "-" : link(@proof.values.last)
  end

  private

  def all_lines(name, hash_name)
    paths = @files.select { File.basename(_1) == name }
    paths.flat_map { |path| at(path) { lines(path, hash_name) } }.sort_by { _1["index"] }
  end

  def linked(name, list)
    [nil, *list].each_cons(2) do |before, line|
      at("#{name} chain, record #{line['index']}") do
        need(line["index"] > 1 || line["previous"] == ZERO, "`previous` is not zero")
        next unless before

        need(line["index"] == before["index"] + 1, "follows record #{before['index']}")
        need(line["previous"] == yield(before), "`previous` is not the link before")
      end
    end
    list.to_h { [_1["index"], _1] }
  end

  # Checks 1 to 3.
  def check_chains
    @chain = linked("first", all_lines("chain.jsonl", "this")) { _1["this"] }
    last = @chain.keys.last || 0
    proof = all_lines("proof.jsonl", "digest").select { _1["index"] <= last }
    @proof = linked("second", proof) { link(_1) }
    return if @proof.empty?

    first, line = @proof.first
    need(@proof.key?(last), "the second chain ends before record #{last}")
    need(@chain.key?(first), "the second chain begins before the first")
    before = @chain[first - 1]
    need(!before || line["previous"] == before["this"], "the second chain does not join the first")
  end

  # Check 4.
  def check_job(path)
    documents = Psych.parse_stream(read(path)).children
    need(documents.size == 1, "not one YAML document")
    file = object(yaml(documents.first.root))
    job = file["job"]
    need(job.is_a?(String) && File.basename(path).b == "#{job}.yaml".b, "not named after its job")
    place = at("chain") { object(file["chain"]) }
    index = place["index"]
    line = need(@chain[index], "no line in chain.jsonl")
    need(!@filed[index], "another file has record #{index}")
    @filed[index] = true
    need(JOB_KINDS.include?(line["kind"]) && line["job"] == job, "its line is not this job's")
    need(%w[previous this].all? { place[_1] == line[_1] }, "its line has other hashes")
    erased_whole = file.keys.sort == %w[chain erased_by job]
    return need(@proof[index], "no line in proof.jsonl") if erased_whole

    reason = fault(file.except("chain", "addenda"), line)
    need(!reason, reason)
    check_addenda(job, file.fetch("addenda", []))
  end

  # Check 5. It returns its reason, because an addendum is tried against several lines.
  def fault(record, line)
    erased = parts(record).any? { _1.key?("erasable") }
    proof = @proof[line["index"]]
    if !erased && this(line["previous"], record) != line["this"] then "the record has another hash"
    elsif proof then "the record has another digest" if digest(record) != proof["digest"]
    elsif erased || record.key?("log") then "no line in proof.jsonl"
    end
  end

  # Check 6.
  def check_addenda(job, addenda)
    need(addenda.is_a?(Array) && addenda.all?(Hash), "`addenda` is no list of maps")
    addenda.each.with_index(1) do |record, number|
      need(@addenda[job]&.any? { !fault(record, _1) }, "addendum #{number} matches no line")
    end
  end

  # Check 7.
  def check_bounds(bounds)
    from, to, reads_from = bounds.values_at("files_from", "files_to", "reads_from")
    need([from, to, reads_from].all?(Integer), "a bound is no integer")
    @chain.each do |index, line|
      next unless index.between?(from, to) && JOB_KINDS.include?(line["kind"])
      next if line["kind"] == "read" && index < reads_from

      need(@filed[index], "job #{line['job']} (record #{index}) has no file")
    end
  end
end

# The vectors have no earlier checkpoint to name the keys, so this one's own voters are used.
def check_signatures(record)
  checkpoint, signatures = record.fetch_values("checkpoint", "signatures")
  need(signatures.any?, "the checkpoint has no signature")
  signed = "tiebeam checkpoint 1\0#{canonical(checkpoint)}"
  signatures.each do |node, signature|
    key = OpenSSL::PKey.read(raw(checkpoint["voters"].fetch(node)), "")
    need(key.verify("SHA256", raw(signature), signed), "the signature of node #{node} is wrong")
  end
end

def check_vectors(page)
  vectors = json(need(read(page)[/^## Test vectors.*?^```json(.*?)^```/m, 1], "no test vectors"))
  check_signatures(vectors.fetch("records").last.fetch("record"))
  vectors["records"].each.with_index(1).reduce(vectors["previous"]) do |previous, (vector, number)|
    need(digest(vector["record"]) == vector["digest"], "vector #{number}: another digest")
    computed = link(vector.merge("previous" => previous))
    need(computed == vector["link"], "vector #{number}: another link")
    computed
  end
end

# A reason may quote any bytes. Escaping them keeps it on one line in every locale.
def report
  puts "ok #{yield}"
  true
rescue StandardError, SystemStackError, NoMemoryError => e
  puts "broken #{e.message.b[0, 500].gsub(/[^ -~]/) { format('\x%02x', _1.ord) }}"
  false
end

if $PROGRAM_NAME == __FILE__
  vectors = ARGV.first == "--vectors"
  abort "usage: ruby verify.rb DIR... | --vectors PAGE" if vectors ? ARGV.size != 2 : ARGV.empty?
  exit(report { check_vectors(ARGV.last) }) if vectors
  exit ARGV.map { |path| report { Folder.new(path).verify } }.all?
end
