// A vCenter: govmomi's simulator, with hosts that must lose their VMs before maintenance.
//
// Arguments: address, user, password. Each line of the input is an order for one host, and is
// answered by a line with that host's state.
package main

import (
	"crypto/tls"
	"encoding/json"
	"log"
	"net/url"
	"os"

	"github.com/vmware/govmomi/simulator"
	"github.com/vmware/govmomi/simulator/esx"
	"github.com/vmware/govmomi/vim25/methods"
	"github.com/vmware/govmomi/vim25/mo"
	"github.com/vmware/govmomi/vim25/soap"
	"github.com/vmware/govmomi/vim25/types"
)

type order struct {
	Name, UUID, Serial string
	VMs                *int
	Maintenance        *bool
	Connected          *bool
	// The percentage of vSAN's data that has moved. From 1 to 99 it keeps an empty host waiting.
	Progress *int32
	// The words with which the host's tasks fail from now on.
	Fails *string
}

type host struct {
	simulator.HostSystem
	fails    string
	progress int32
	entering *task
	calls    []string
}

type task struct {
	mo.Task
	host *host
}

func (t *task) end(words string) {
	t.Info.State = types.TaskInfoStateSuccess
	if words != "" {
		t.Info.Error = &types.LocalizedMethodFault{
			Fault: &types.InvalidState{}, LocalizedMessage: words}
		t.Info.State = types.TaskInfoStateError
	}
	if t.host.entering == t {
		t.host.entering = nil
	}
}

func (t *task) CancelTask(*types.CancelTask) soap.HasFault {
	if t.Info.State != types.TaskInfoStateRunning {
		return &methods.CancelTaskBody{Fault_: simulator.Fault("", &types.InvalidState{})}
	}
	simulator.Map.WithLock(t.host, func() { t.end("The task was canceled by a user.") })
	return &methods.CancelTaskBody{Res: &types.CancelTaskResponse{}}
}

// begin makes a task, and says whether it runs.
func (h *host) begin(verb string, allowed bool) (*task, bool) {
	t := &task{simulator.CreateTask(h, verb+"MaintenanceModeTask", nil).Task, h}
	t.Info.State, t.Info.Cancelable = types.TaskInfoStateRunning, true
	simulator.Map.Put(t)
	h.calls, h.RecentTask = append(h.calls, verb), append(h.RecentTask, t.Self)
	if h.fails != "" {
		t.end(h.fails)
	} else if !allowed {
		t.end("The operation is not allowed in the current state.")
	}
	return t, t.Info.Error == nil
}

func (h *host) enterIfEmpty() {
	if h.entering == nil {
		return
	}
	h.entering.Info.Progress = h.progress
	if len(h.Vm) == 0 && h.progress%100 == 0 {
		h.Runtime.InMaintenanceMode = true
		h.entering.end("")
	}
}

func (h *host) EnterMaintenanceModeTask(*types.EnterMaintenanceMode_Task) soap.HasFault {
	t, runs := h.begin("enter", !h.Runtime.InMaintenanceMode && h.entering == nil)
	if runs {
		h.entering = t
		h.enterIfEmpty()
	}
	answer := types.EnterMaintenanceMode_TaskResponse{Returnval: t.Self}
	return &methods.EnterMaintenanceMode_TaskBody{Res: &answer}
}

func (h *host) ExitMaintenanceModeTask(*types.ExitMaintenanceMode_Task) soap.HasFault {
	t, runs := h.begin("exit", h.Runtime.InMaintenanceMode)
	if runs {
		h.Runtime.InMaintenanceMode = false
		t.end("")
	}
	answer := types.ExitMaintenanceMode_TaskResponse{Returnval: t.Self}
	return &methods.ExitMaintenanceMode_TaskBody{Res: &answer}
}

func newHost(o order) *host {
	h := &host{HostSystem: *simulator.NewHostSystem(esx.HostSystem), calls: []string{}}
	h.Self = types.ManagedObjectReference{Type: "HostSystem", Value: "host-" + o.Name}
	h.Name, h.Summary.Config.Name, h.Summary.Runtime = o.Name, o.Name, &h.Runtime
	h.Vm, h.RecentTask = nil, nil
	tags := []types.HostSystemIdentificationInfo{{
		IdentifierValue: o.Serial, IdentifierType: &types.ElementDescription{Key: "ServiceTag"}}}
	h.Hardware.SystemInfo.Uuid, h.Hardware.SystemInfo.OtherIdentifyingInfo = o.UUID, tags
	h.Summary.Hardware.Uuid, h.Summary.Hardware.OtherIdentifyingInfo = o.UUID, tags
	cluster := simulator.Map.Any("ClusterComputeResource").(*simulator.ClusterComputeResource)
	simulator.Map.PutEntity(cluster, h)
	simulator.Map.AppendReference(cluster, &cluster.Host, h.Self)
	return h
}

func (h *host) obey(o order) map[string]any {
	if o.VMs != nil {
		for len(h.Vm) < *o.VMs {
			vm := &simulator.VirtualMachine{}
			vm.Runtime.PowerState = types.VirtualMachinePowerStatePoweredOn
			h.Vm = append(h.Vm, simulator.Map.Put(vm).Reference())
			vm.Name = vm.Self.Value
		}
		h.Vm = h.Vm[:*o.VMs]
		h.enterIfEmpty()
	}
	if o.Progress != nil {
		h.progress = *o.Progress
		h.enterIfEmpty()
	}
	if o.Connected != nil {
		h.Runtime.ConnectionState = types.HostSystemConnectionStateNotResponding
		if *o.Connected {
			h.Runtime.ConnectionState = types.HostSystemConnectionStateConnected
		}
	}
	if o.Maintenance != nil {
		h.Runtime.InMaintenanceMode = *o.Maintenance
	}
	if o.Fails != nil {
		h.fails = *o.Fails
	}
	state := "in service"
	if h.entering != nil {
		state = "entering"
	} else if h.Runtime.InMaintenanceMode {
		state = "maintenance"
	}
	return map[string]any{"state": state, "calls": h.calls}
}

func main() {
	model := simulator.VPX()
	model.Host, model.ClusterHost, model.Machine, model.Datastore = 0, 0, 0, 0
	if err := model.Create(); err != nil {
		log.Fatal(err)
	}
	login := url.UserPassword(os.Args[2], os.Args[3])
	model.Service.Listen = &url.URL{Host: os.Args[1], User: login}
	// Members cannot use the simulator's built-in certificate.
	own, err := tls.LoadX509KeyPair("cert.pem", "key.pem")
	if err != nil {
		log.Fatal(err)
	}
	model.Service.TLS = &tls.Config{Certificates: []tls.Certificate{own}}
	model.Service.NewServer()
	hosts := map[string]*host{}
	orders, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for o := (order{}); orders.Decode(&o) == nil; o = (order{}) {
		if hosts[o.Name] == nil {
			hosts[o.Name] = newHost(o)
		}
		simulator.Map.WithLock(hosts[o.Name], func() { answers.Encode(hosts[o.Name].obey(o)) })
	}
}
