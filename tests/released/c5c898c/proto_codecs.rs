//! `tiebeam_proto`: JSON, XML-RPC, YAML, PEM and job files.

use super::value;
use serde::de::DeserializeOwned;
use serde::{Deserializer, Serialize};
use serde_json::Value;
use std::fmt::{Debug, Display};
use tiebeam_proto::error::{ErrorCode, RpcError};
use tiebeam_proto::jobfile::bounds::Bounds;
use tiebeam_proto::jobfile::{JobFile, JobFileError, bounds};
use tiebeam_proto::json::{ParseError, Reason};
use tiebeam_proto::record::ChainLink;
use tiebeam_proto::xml::{Call, Fault, ResponseError, XmlError};
use tiebeam_proto::yaml::{Content, Name, Node, Place, YamlError};
use tiebeam_proto::{canonical, jobfile, json, pem, xml, yaml};

const _: fn(&Value) -> Vec<u8> = canonical::to_vec;

fn canonical_of_sorted<T: Serialize>(value: &T) -> Vec<u8> {
    canonical::of_sorted(value)
}

const _: fn(&Value, &mut Vec<u8>) = canonical::write;
const _: fn(&Value) -> [u8; 32] = canonical::digest;
const _: fn(&[u8]) -> String = canonical::hex;
const _: fn(&str) -> Option<Vec<u8>> = canonical::parse_hex;
const _: &str = bounds::NAME;

// tiebeam_proto::jobfile::bounds::Bounds
fn bounds_literal() -> Bounds {
    Bounds { files_from: value::<u64>(), files_to: value::<u64>(), reads_from: value::<u64>() }
}

fn bounds_traits()
where
    Bounds: Clone
        + Copy
        + Debug
        + Default
        + DeserializeOwned
        + Eq
        + PartialEq
        + Send
        + Serialize
        + Sync,
{
}

const _: fn(&Bounds, u64, bool) -> bool = Bounds::demand;

// tiebeam_proto::jobfile::JobFile
fn job_file_literal() -> JobFile {
    JobFile {
        record: value::<Value>(),
        addenda: value::<Vec<Value>>(),
        link: value::<Option<ChainLink>>(),
    }
}

fn job_file_traits()
where
    JobFile: Clone + Debug + PartialEq + Send + Sync,
{
}

// tiebeam_proto::jobfile::JobFileError
// The field is a `serde_yaml::Error`, which this crate knows by its methods.
fn job_file_error_yaml(this: JobFileError) -> Option<usize> {
    let JobFileError::Yaml(error) = this else { return None };
    Some(error.location()?.line())
}

fn job_file_error_match(this: JobFileError) {
    match this {
        JobFileError::Yaml(..) => {}
        JobFileError::Foreign(..) => {}
        JobFileError::Shape(..) => {}
    }
}

fn job_file_error_variants() {
    JobFileError::Yaml(value());
    JobFileError::Foreign(value::<&'static str>());
    JobFileError::Shape(value::<&'static str>());
}

fn job_file_error_traits()
where
    JobFileError: Debug + Display + Send + Sync + std::error::Error,
{
}

const _: fn(&Value, &[Value], Option<&ChainLink>) -> String = jobfile::render;
const _: fn(&Value) -> String = jobfile::yaml;
const _: fn(&str) -> Result<JobFile, JobFileError> = jobfile::parse;

// tiebeam_proto::json::ParseError
fn parse_error_literal() -> ParseError {
    ParseError { at: value::<usize>(), reason: value::<Reason>() }
}

fn parse_error_traits()
where
    ParseError: Clone + Debug + Display + Eq + PartialEq + Send + Sync + std::error::Error,
    RpcError: From<ParseError>,
{
}

const fn parse_error_code(this: &ParseError) -> ErrorCode {
    ParseError::code(this)
}

// tiebeam_proto::json::Reason
fn reason_match(this: Reason) {
    match this {
        Reason::TooDeep(..) => {}
        Reason::TooMany => {}
        Reason::TooLong => {}
        Reason::NotUtf8 => {}
        Reason::Incomplete => {}
        Reason::Malformed(..) => {}
    }
}

fn reason_variants() {
    Reason::TooDeep(value::<usize>());
    Reason::Malformed(value::<String>());
}

fn reason_traits()
where
    Reason: Clone + Debug + Display + Eq + PartialEq + Send + Sync + std::error::Error,
{
}

const _: fn(&[u8], usize) -> Result<Value, ParseError> = json::parse;
const _: fn(&[u8]) -> String = pem::text;
const _: fn(&[u8]) -> Result<Call, XmlError> = xml::parse_call;
const _: fn(&[u8]) -> Result<Value, ResponseError> = xml::parse_response;
const _: fn(&RpcError) -> Value = xml::fault_value;
const _: fn(&str, &[Value]) -> Vec<u8> = xml::write_call;
const _: fn(&RpcError) -> Vec<u8> = xml::write_error;
const _: fn(i32, &str) -> Vec<u8> = xml::write_fault;
const _: fn(&Value) -> Vec<u8> = xml::write_response;
const _: &str = xml::BASE64_KEY;

// tiebeam_proto::xml::Call
fn call_literal() -> Call {
    Call { method: value::<String>(), params: value::<Vec<Value>>() }
}

fn call_traits()
where
    Call: Clone + Debug + PartialEq + Send + Sync,
{
}

// tiebeam_proto::xml::Fault
fn fault_literal() -> Fault {
    Fault { code: value::<i64>(), message: value::<String>() }
}

fn fault_traits()
where
    Fault: Clone + Debug + Display + Eq + PartialEq + Send + Sync + std::error::Error,
{
}

// tiebeam_proto::xml::ResponseError
fn response_error_match(this: ResponseError) {
    match this {
        ResponseError::Fault(..) => {}
        ResponseError::Document(..) => {}
    }
}

fn response_error_variants() {
    ResponseError::Fault(value::<Fault>());
    ResponseError::Document(value::<XmlError>());
}

fn response_error_traits()
where
    ResponseError:
        Clone + Debug + Display + Eq + From<XmlError> + PartialEq + Send + Sync + std::error::Error,
{
}

// tiebeam_proto::xml::XmlError
fn xml_error_match(this: XmlError) {
    match this {
        XmlError::NotUtf8 { .. } => {}
        XmlError::Encoding => {}
        XmlError::Malformed { .. } => {}
        XmlError::Character { .. } => {}
        XmlError::Incomplete { .. } => {}
        XmlError::Doctype => {}
        XmlError::UnknownEntity { .. } => {}
        XmlError::TooDeep { .. } => {}
        XmlError::Unexpected { .. } => {}
        XmlError::Scalar { .. } => {}
    }
}

fn xml_error_variants() {
    XmlError::NotUtf8 { at: value::<usize>() };
    XmlError::Malformed { at: value::<usize>() };
    XmlError::Character { at: value::<usize>() };
    XmlError::Incomplete { expected: value::<&'static str>() };
    XmlError::UnknownEntity { at: value::<usize>() };
    XmlError::TooDeep { limit: value::<usize>() };
    XmlError::Unexpected { expected: value::<&'static str>(), at: value::<usize>() };
    XmlError::Scalar { expected: value::<&'static str>(), at: value::<usize>() };
}

fn xml_error_traits()
where
    XmlError: Clone + Debug + Display + Eq + PartialEq + Send + Sync + std::error::Error,
    ResponseError: From<XmlError>,
    RpcError: From<XmlError>,
{
}

const fn xml_error_code(this: &XmlError) -> ErrorCode {
    XmlError::code(this)
}

const _: fn(&str) -> Result<Value, String> = yaml::plain;

// tiebeam_proto::yaml::YamlError
fn yaml_error_literal() -> YamlError {
    YamlError { line: value::<usize>(), column: value::<usize>(), reason: value::<String>() }
}

fn yaml_error_traits()
where
    YamlError: Clone
        + Debug
        + Display
        + Eq
        + PartialEq
        + Send
        + Sync
        + serde::de::Error
        + std::error::Error,
{
}

// tiebeam_proto::yaml::Node
fn node_literal() -> Node {
    Node { place: value::<Place>(), content: value::<Content>() }
}

fn node_traits()
where
    Node: Clone + Debug + PartialEq + Send + Sync,
    &'static Node: Deserializer<'static, Error = YamlError>,
{
}

const _: fn(&Node) -> Result<Value, YamlError> = Node::to_value;
const _: fn(&Node) -> Option<&str> = Node::typed;
const _: fn(&Node) -> Option<Value> = Node::texts;

// tiebeam_proto::yaml::Place
fn place_literal() -> Place {
    Place { line: value::<usize>(), column: value::<usize>() }
}

fn place_traits()
where
    Place: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_proto::yaml::Content
fn content_match(this: Content) {
    match this {
        Content::Scalar { .. } => {}
        Content::List(..) => {}
        Content::Map(..) => {}
    }
}

fn content_variants() {
    Content::Scalar { value: value::<Result<Value, String>>(), text: value::<String>() };
    Content::List(value::<Vec<Node>>());
    Content::Map(value::<Vec<(Name, Node)>>());
}

fn content_traits()
where
    Content: Clone + Debug + PartialEq + Send + Sync,
{
}

// tiebeam_proto::yaml::Name
fn name_literal() -> Name {
    Name { place: value::<Place>(), text: value::<String>() }
}

fn name_traits()
where
    Name: Clone + Debug + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&[u8]) -> Result<String, YamlError> = yaml::decode;
const _: fn(&str) -> Result<Option<Node>, YamlError> = yaml::read;
const _: fn(&str) -> Result<Node, YamlError> = yaml::read_json;

fn yaml_from_str<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    yaml::from_str(text)
}
